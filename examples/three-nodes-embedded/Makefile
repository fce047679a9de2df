BIN := ../../bin

.PHONY: build start-cluster stop-cluster

# kv-api enables /kv alongside the program's routes, so any client can change the links. Port 8080 stays
# free for a balancer. FLAGS="--data-dir data" keeps the data.
start-cluster: build ## run three nodes until Ctrl-C
	DENGINE_KV_API=true $(BIN)/dengine-up --node-cmd $(BIN)/three-nodes-embedded --lb none $(FLAGS)

stop-cluster: ## stop what "make start-cluster" started in another terminal
	$(BIN)/dengine-up down $(FLAGS)

build: ## build this program, dengine-up and dengine-lb
	go build -o $(BIN)/ . ../../cmd/dengine-up ../../cmd/dengine-lb
