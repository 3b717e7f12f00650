# Three members with the same settings. In an unpacked release archive:
#
#   test -e ~/.raftkv.env || (umask 077; printf 'ETCD_ROOT_PASSWORD=%s\nETCD_CLUSTER_SECRET=%s\n' $(openssl rand -hex 16) $(openssl rand -hex 32) >~/.raftkv.env)
#   ln -s ~/.raftkv.env .env
#   docker compose up --wait
#
# The same commands upgrade it, in the archive of a later release. The volumes keep the first password.
# docs/deploying.md explains how to add and remove members.

# The volumes are named after this. By default it is the directory, which changes with each release.
name: raftkv

x-member: &member
  build: { context: ., dockerfile: Containerfile, target: etcd }
  # Otherwise an upgrade would run the image that the former release has built.
  pull_policy: build
  restart: unless-stopped
  environment:
    ETCD_AUTO_JOIN: "true"
    ETCD_INITIAL_CLUSTER: "raftkv-{n}=http://raftkv-{n}:2380"
    ETCD_DATA_DIR: /var/lib/etcd/data
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_CLUSTER_SECRET: ${ETCD_CLUSTER_SECRET:?see the top of compose.yaml}
    ETCD_ROOT_PASSWORD: ${ETCD_ROOT_PASSWORD:?see the top of compose.yaml}
    # For etcdctl and raftkv in these containers.
    ETCDCTL_ENDPOINTS: http://127.0.0.1:2379
    ETCDCTL_USER: root:${ETCD_ROOT_PASSWORD}
  user: "1001"
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 10s
    start_period: 1m

services:
  raftkv-0:
    <<: *member
    hostname: raftkv-0
    volumes: ["raftkv-0:/var/lib/etcd"]
    ports: ["127.0.0.1:2379:2379"]
  raftkv-1:
    <<: *member
    hostname: raftkv-1
    volumes: ["raftkv-1:/var/lib/etcd"]
    ports: ["127.0.0.1:22379:2379"]
  raftkv-2:
    <<: *member
    hostname: raftkv-2
    volumes: ["raftkv-2:/var/lib/etcd"]
    ports: ["127.0.0.1:32379:2379"]

volumes:
  raftkv-0:
  raftkv-1:
  raftkv-2:
