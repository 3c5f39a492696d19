# Three nodes and HAProxy on one machine, to try a cluster. docs/operations/deploy.md has the steps.
#
# Containers of this project reach Redis at node1:7379, node2:7379 and node3:7379, and Sentinel at port 26379 of each. Programs on the
# machine itself reach Redis at 127.0.0.1:6379, through HAProxy. The password is RINGKV_SECRET.
name: ringkv

x-node: &node
  # In a clone: docker build -t ringkv .
  image: ${RINGKV_IMAGE:-ringkv}
  restart: unless-stopped
  stop_grace_period: 2m
  secrets: [secret, cluster-key]
  ulimits:
    memlock: -1
  healthcheck:
    # The image has no curl.
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/7480 && printf 'GET /health HTTP/1.0\r\n\r\n' >&3 && grep -q '^HTTP/1.. 200' <&3
    interval: 5s
    start_period: 1m
  environment:
    # For commands such as: docker compose exec node1 ringkv cluster status
    RINGKV_SECRET_FILE: /run/secrets/secret

x-flags:
  - &founders --founders=1=node1:7400,2=node2:7400,3=node3:7400
  - &secret --secret-file=/run/secrets/secret
  - &key --cluster-key=/run/secrets/cluster-key
  - &sentinel --sentinel-port=26379
  - &memory --memory=${RINGKV_MEMORY:-1GiB}

services:
  node1:
    <<: *node
    command: [--node-id=1, *founders, *secret, *key, *sentinel, *memory]
    volumes: ["node1:/data"]
    ports: ["127.0.0.1:7481:7480"]
  node2:
    <<: *node
    command: [--node-id=2, *founders, *secret, *key, *sentinel, *memory]
    volumes: ["node2:/data"]
    ports: ["127.0.0.1:7482:7480"]
  node3:
    <<: *node
    command: [--node-id=3, *founders, *secret, *key, *sentinel, *memory]
    volumes: ["node3:/data"]
    ports: ["127.0.0.1:7483:7480"]
  haproxy:
    image: haproxy:lts
    restart: unless-stopped
    depends_on: [node1, node2, node3]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    ports: ["127.0.0.1:6379:6379"]

volumes:
  node1:
  node2:
  node3:

secrets:
  secret:
    environment: RINGKV_SECRET
  cluster-key:
    environment: RINGKV_CLUSTER_KEY
