# The .deb and .rpm packages. build.sh sets the variables, and layout.sh creates the files.
name: dengine
arch: ${ARCH}
platform: linux
version: ${VERSION}
section: database
priority: optional
maintainer: The dengine authors <dengine@users.noreply.github.com>
homepage: https://github.com/dengine/dengine
license: Apache-2.0
description: |-
  replicated key-value store with a load balancer
  Three or five nodes replicate the data with Raft and serve it over HTTP. When
  the leader fails, clients see no errors and no write is lost or applied twice.

contents:
  - {src: "${ROOT}/usr", dst: /usr, type: tree, expand: true}
  - {src: "${ROOT}/etc/logrotate.d/dengine", dst: /etc/logrotate.d/dengine, type: config|noreplace, expand: true}
  - {src: "${ROOT}/etc/needrestart/conf.d/dengine.conf", dst: /etc/needrestart/conf.d/dengine.conf, type: config|noreplace, expand: true}
  - {dst: /etc/dengine, type: dir, file_info: {mode: 0755}}
  # rpm resets the owner at every upgrade, and running services must still be able to reload their certificates.
  - {dst: /etc/dengine/certs, type: dir, file_info: {mode: 0750, owner: dengine, group: dengine}}

scripts:
  preinstall: deploy/package/preinstall.sh
  postinstall: deploy/package/postinstall.sh
  preremove: deploy/package/preremove.sh

overrides:
  deb: {depends: [passwd], recommends: [logrotate]}
  rpm: {depends: [shadow-utils]}

rpm: {buildhost: localhost} # otherwise the package would contain the name of the build machine
