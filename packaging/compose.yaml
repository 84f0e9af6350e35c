# Three nodes with the same command line. See docs/operate/containers.md.
name: kv

x-node: &node
  image: ${KV_IMAGE:-kv-server:0.8.0}
  # A node is named after its host.
  command:
    - --peers=kv-1=http://kv-1:4331,kv-2=http://kv-2:4331,kv-3=http://kv-3:4331
    - --cluster-token=${COMPOSE_PROJECT_NAME}
  environment:
    KV_INSECURE: "true"
    KVCTL_ENDPOINTS: unix:/data/admin.sock
  healthcheck:
    # A linearizable read, which needs a quorum.
    test: [CMD, kvctl, --timeout, 3s, range, --count, --prefix, healthcheck/]
    interval: 10s
    timeout: 5s
    start_period: 1m
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# There is neither TLS nor authentication, so the client ports are published only on the loopback interface.
services:
  kv-1:
    <<: *node
    hostname: kv-1
    volumes: ["kv-1:/data"]
    ports: ["127.0.0.1:3331:3331"]
  kv-2:
    <<: *node
    hostname: kv-2
    volumes: ["kv-2:/data"]
    ports: ["127.0.0.1:3332:3331"]
  kv-3:
    <<: *node
    hostname: kv-3
    volumes: ["kv-3:/data"]
    ports: ["127.0.0.1:3333:3331"]

volumes:
  kv-1:
  kv-2:
  kv-3:
