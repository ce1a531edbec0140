# Three nodes on one machine, to try raftkv out: docker compose -f deploy/compose.yaml up --build --wait
# The client: docker compose -f deploy/compose.yaml exec kv1 raftkv
# If the members and clients of a running cluster share one port, follow "Give members a port of their own" in the
# manual before you apply this file.
name: raftkv

x-node: &node
  image: raftkv
  pull_policy: never # kv1 builds it
  environment:
    RAFTKV_MEMBERS: kv1:50051 kv2:50051 kv3:50051
    RAFTKV_CLIENT_LISTEN: ":2379"
    RAFTKV_MONITORING_LISTEN: ":2381"
    RAFTKV_ADDRESSES: kv1:2379 kv2:2379 kv3:2379 # for the client
  restart: unless-stopped
  stop_grace_period: 30s
  logging: { driver: json-file, options: { max-size: 10m, max-file: "5" } }
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  kv1:
    <<: *node
    build: # only here: builds of the same tag at the same time can fail
      context: ..
      dockerfile: deploy/Dockerfile
    hostname: kv1
    volumes: ["kv1:/data"]
    # For clients on this machine: kv1 relays their calls to the leader. The members' port is not published.
    ports: ["127.0.0.1:50051:2379"]
  kv2:
    <<: *node
    depends_on: [kv1]
    hostname: kv2
    volumes: ["kv2:/data"]
  kv3:
    <<: *node
    depends_on: [kv1]
    hostname: kv3
    volumes: ["kv3:/data"]

volumes:
  kv1:
  kv2:
  kv3:
