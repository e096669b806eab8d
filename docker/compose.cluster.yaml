# Three nodes of a cluster on one machine, each with its data in a named volume, and the load of
# `npm run cluster:demo`, to try what happens when one dies:
#   docker compose -f compose.cluster.yaml up -d
#   docker compose -f compose.cluster.yaml logs -f load    what is on its way, doubled, reordered
#   docker compose -f compose.cluster.yaml kill n2         and: start n2
#   docker compose -f compose.cluster.yaml stop load       its last line says what was lost
# Clients reach them on 1883, 1884 and 1885. Members speak in the clear on a network that nobody else
# is on; across machines give them certificates instead (docs/operating/cluster.md).
name: flagstone-cluster
services:
  n1:
    build:
      context: ..
      dockerfile: docker/Dockerfile
    image: flagstone:0.1.0
    restart: unless-stopped
    stop_grace_period: 30s
    command:
      - start
      - --data
      - /data
      - --host
      - 0.0.0.0
      - --port
      - "1883"
      - --set
      - authentication.chain=[anonymous]
      - --set
      - cluster.name=plant
      - --set
      - cluster.node=n1
      - --set
      - cluster.host=0.0.0.0
      - --set
      - cluster.expect=3
      - --set
      - cluster.seeds=[n1=n1:7400, n2=n2:7400, n3=n3:7400]
      - --set
      - cluster.trustNetwork=true
    ports:
      - "127.0.0.1:1883:1883"
    networks: [clients, members]
    volumes:
      - n1:/data
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ulimits:
      nofile: 65536
  n2:
    image: flagstone:0.1.0
    # Only for the image, which n1 builds: the three wait for each other.
    depends_on: [n1]
    restart: unless-stopped
    stop_grace_period: 30s
    command:
      - start
      - --data
      - /data
      - --host
      - 0.0.0.0
      - --port
      - "1883"
      - --set
      - authentication.chain=[anonymous]
      - --set
      - cluster.name=plant
      - --set
      - cluster.node=n2
      - --set
      - cluster.host=0.0.0.0
      - --set
      - cluster.expect=3
      - --set
      - cluster.seeds=[n1=n1:7400, n2=n2:7400, n3=n3:7400]
      - --set
      - cluster.trustNetwork=true
    ports:
      - "127.0.0.1:1884:1883"
    networks: [clients, members]
    volumes:
      - n2:/data
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ulimits:
      nofile: 65536
  n3:
    image: flagstone:0.1.0
    # Only for the image, which n1 builds: the three wait for each other.
    depends_on: [n1]
    restart: unless-stopped
    stop_grace_period: 30s
    command:
      - start
      - --data
      - /data
      - --host
      - 0.0.0.0
      - --port
      - "1883"
      - --set
      - authentication.chain=[anonymous]
      - --set
      - cluster.name=plant
      - --set
      - cluster.node=n3
      - --set
      - cluster.host=0.0.0.0
      - --set
      - cluster.expect=3
      - --set
      - cluster.seeds=[n1=n1:7400, n2=n2:7400, n3=n3:7400]
      - --set
      - cluster.trustNetwork=true
    ports:
      - "127.0.0.1:1885:1883"
    networks: [clients, members]
    volumes:
      - n3:/data
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ulimits:
      nofile: 65536
  load:
    build:
      context: ..
      dockerfile: docker/Dockerfile
      target: tools
    image: flagstone-load:0.1.0
    depends_on: [n1, n2, n3]
    # Its verdict is its last line and its exit code.
    restart: "no"
    # It waits a minute for acks, and another for what is on its way.
    stop_grace_period: 130s
    # It remembers each message, so it ends after an hour.
    command:
      - node
      - scripts/cluster-demo.mjs
      - --nodes
      - n1:1883,n2:1883,n3:1883
      - --seconds
      - "3600"
    user: node
    networks: [clients]
    volumes: []
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
networks:
  clients: {}
  members:
    internal: true
volumes:
  n1: {}
  n2: {}
  n3: {}
