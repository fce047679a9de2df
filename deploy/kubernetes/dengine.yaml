# Three nodes and two balancers, which clients in the namespace reach at http://dengine:8080.
# Point both "image:" lines at your image, then apply this file with "kubectl apply --filename".
# The first time, create the cluster with "kubectl exec dengine-0 -- dengine-node init".
# docs/operating/kubernetes.md covers scaling, backups, TLS and running your own application.

# Settings for nodes (DENGINE_…) and balancers (DENGINE_LB_…). Pods read them at startup.
apiVersion: v1
kind: ConfigMap
metadata:
  name: dengine
data:
  # The nodes that bootstrap the cluster. Leave this unchanged when you scale up.
  DENGINE_CLUSTER: dengine-{0..2}.dengine-nodes
  DENGINE_DATA_DIR: /data
  DENGINE_LB_BACKEND: dengine-{0..2}.dengine-nodes
  DENGINE_LB_LISTEN: ":8080"
  DENGINE_LB_ADMIN_LISTEN: ":8088"
  # For TLS and tokens, create the three Secrets that the pods mount and uncomment these lines.
  # DENGINE_CERTS: /certs
  # DENGINE_TOKENS: /tokens/tokens
  # DENGINE_LB_CERTS: /certs
  # DENGINE_LB_TOKENS: /tokens/tokens
---
# Gives each node a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: dengine-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true # a node becomes ready only after the others have reached it
  selector: {app: dengine, component: node}
  ports:
    - {name: http, port: 8081}
    - {name: health, port: 10001}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dengine
spec:
  replicas: 3 # before lowering this, run "dengine-node remove" for each node being dropped
  serviceName: dengine-nodes
  podManagementPolicy: Parallel # otherwise the first node would wait forever for a majority
  minReadySeconds: 5 # gives the balancers time to find a restarted node before the next one stops
  selector:
    matchLabels: {app: dengine, component: node}
  template:
    metadata:
      labels: {app: dengine, component: node}
    spec:
      enableServiceLinks: false # service link variables would also start with DENGINE_
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 45 # time for a node to wait for application tasks and transfer leadership
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # Spreads the nodes across hosts where possible. Use DoNotSchedule to require separate hosts.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: dengine, component: node}
      containers:
        - name: node
          image: dengine:test
          command: [dengine-node]
          envFrom:
            - configMapRef: {name: dengine}
          ports:
            - {name: health, containerPort: 10001} # also serves /metrics
          resources:
            # All data is held in memory. The data quota is about a quarter of this limit.
            requests: {cpu: 100m, memory: 1Gi}
            limits: {memory: 1Gi}
          startupProbe: # allows ten minutes to load the data
            httpGet: {port: health, path: /livez}
            periodSeconds: 1
            failureThreshold: 600
          readinessProbe:
            httpGet: {port: health, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {port: health, path: /livez}
            timeoutSeconds: 10
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: certs, mountPath: /certs, readOnly: true}
            - {name: tokens, mountPath: /tokens, readOnly: true}
      volumes:
        - name: certs
          secret: {secretName: dengine-node-certs, optional: true, defaultMode: 0440}
        - name: tokens
          secret: {secretName: dengine-tokens, optional: true, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
# The address for clients.
apiVersion: v1
kind: Service
metadata:
  name: dengine
spec:
  selector: {app: dengine, component: lb}
  ports:
    - {name: http, port: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: dengine-lb
spec:
  replicas: 2
  selector:
    matchLabels: {app: dengine, component: lb}
  template:
    metadata:
      labels: {app: dengine, component: lb}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: dengine, component: lb}
      containers:
        - name: lb
          image: dengine:test
          command: [dengine-lb]
          envFrom:
            - configMapRef: {name: dengine}
          ports:
            - {name: admin, containerPort: 8088} # also serves /metrics and the live page
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          # A balancer joins the Service once it has found the leader and then stays in it. While the
          # cluster has no leader, it holds requests, which is better than refusing connections.
          startupProbe:
            httpGet: {port: admin, path: /readyz}
            periodSeconds: 1
            failureThreshold: 600
          livenessProbe:
            httpGet: {port: admin, path: /livez}
            timeoutSeconds: 10
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: certs, mountPath: /certs, readOnly: true}
            - {name: tokens, mountPath: /tokens, readOnly: true}
      volumes:
        - name: certs
          secret: {secretName: dengine-lb-certs, optional: true, defaultMode: 0440}
        - name: tokens
          secret: {secretName: dengine-tokens, optional: true, defaultMode: 0440}
---
# When hosts are drained, evict at most one node and one balancer at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dengine
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: dengine, component: node}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dengine-lb
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: dengine, component: lb}
---
# Other pods in this namespace can reach only the client port and the nodes' health port. To admit clients or
# monitoring from other namespaces, see docs/operating/kubernetes.md.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: dengine
spec:
  podSelector:
    matchLabels: {app: dengine}
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: dengine}
    - from:
        - podSelector: {} # every pod in this namespace
      ports:
        - port: 8080
        - port: 10001
