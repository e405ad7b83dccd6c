# Three controllers and three routers with mutual TLS. Needs Compose v2, or docker-compose 1.29 or later.
#
#   docker compose -f docker/compose.yaml up --build
#   docker compose -f docker/compose.yaml exec controller-1 /pilothouse cluster status
#   curl --insecure https://127.0.0.1:7000/livez   # router-1 forwards to the HTTP port of any controller that is up
#
# PILOTHOUSE_IMAGE           name of the image                                 [pilothouse:dev]
# PILOTHOUSE_BUILD           quick, or optimized for real traffic              [quick]
# PILOTHOUSE_TARGET          build target, built or given: docker/Dockerfile   [built]
# PILOTHOUSE_PORT            port of that forwarder on this host               [7000]
# PILOTHOUSE_GRPC_PORT       controller-1's router port on this host           [7002]
# PILOTHOUSE_DASHBOARD_PORT  port of the dashboard on this host                [7005]
#
# `pki` writes all certificates to one volume, which most containers can read. That is acceptable on one host. On
# several hosts, give each process only its own directory, and keep the volume `authority` on a host that runs none of
# them.

x-service: &service
  image: ${PILOTHOUSE_IMAGE:-pilothouse:dev}
  # `pki` builds or pulls the image for all services: parallel builds of one tag collide.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

x-daemon: &daemon
  <<: *service
  restart: unless-stopped
  # A controller hands over its leadership and stops within 8 s.
  stop_grace_period: 15s
  mem_limit: 512m
  cpus: 1.0
  pids_limit: 256
  depends_on:
    pki: {condition: service_completed_successfully}
  # The image's health check with a shorter interval.
  healthcheck: &health
    test: [CMD, /pilothouse, health]
    interval: 3s
    timeout: 6s
    start_period: 20s
    retries: 3

# A router must start from its saved list even if a controller is drained or removed, or the majority is lost. So it
# never waits for a healthy controller. It starts after their containers only so that their names resolve.
x-controllers: &controllers
  controller-1: {condition: service_started}
  controller-2: {condition: service_started}
  controller-3: {condition: service_started}

x-operator-environment: &operator
  PILOTHOUSE_ENDPOINT: https://controller-1.cluster:7003,https://controller-2.cluster:7003,https://controller-3.cluster:7003

x-controller-environment: &controller
  PILOTHOUSE_DATA_DIR: /data/controller
  PILOTHOUSE_INITIAL_MEMBERS: >-
    [{id = 1, name = "controller-1", peer = "https://controller-1.cluster:7001"},
    {id = 2, name = "controller-2", peer = "https://controller-2.cluster:7001"},
    {id = 3, name = "controller-3", peer = "https://controller-3.cluster:7001"}]
  PILOTHOUSE_LISTEN__PEER: "0.0.0.0:7001"
  PILOTHOUSE_LISTEN__ROUTER: "0.0.0.0:7002"
  PILOTHOUSE_LISTEN__ADMIN: "0.0.0.0:7003"
  PILOTHOUSE_LISTEN__HTTP: "0.0.0.0:7004"
  PILOTHOUSE_CHECKS__WEB: '{url = "https://{address}/readyz", ca = "/tls/admin/ca-controllers.pem"}'
  # Every user who can `exec` into this container is an operator.
  PILOTHOUSE_ADMIN_SOCKET: /run/pilothouse/admin.sock

x-router-environment: &router
  PILOTHOUSE_DATA_DIR: /data/router
  PILOTHOUSE_SEEDS: '["https://controller-1:7002", "https://controller-2:7002", "https://controller-3:7002"]'
  PILOTHOUSE_HTTP: "127.0.0.1:7080"

services:
  # Runs at every start and creates only missing certificates.
  pki:
    <<: *service
    pull_policy: if_not_present
    build: &build
      context: ..
      dockerfile: docker/Dockerfile
      target: ${PILOTHOUSE_TARGET:-built}
      args: {PILOTHOUSE_BUILD: "${PILOTHOUSE_BUILD:-quick}"}
    command: [pki, cluster, --dir, /authority, --out, /tls, --trust-domain, containers.pilothouse]
    network_mode: none
    restart: "no"
    healthcheck: {disable: true}
    volumes: ["authority:/authority", "tls:/tls"]

  controller-1:
    <<: *daemon
    command: [controller, run]
    environment:
      <<: *controller
      PILOTHOUSE_ID: "1"
      PILOTHOUSE_NAME: controller-1
      PILOTHOUSE_ADVERTISE__PEER: '["https://controller-1.cluster:7001"]'
      PILOTHOUSE_ADVERTISE__ROUTER: '["https://controller-1:7002"]'
      PILOTHOUSE_ADVERTISE__ADMIN: '["https://controller-1.cluster:7003"]'
      PILOTHOUSE_TLS__DIR: /tls/controller-1
      PILOTHOUSE_SERVICES__WEB: '["controller-1:7004"]'
    ports: ["127.0.0.1:${PILOTHOUSE_GRPC_PORT-7002}:7002"]
    volumes: ["controller-1:/data", "tls:/tls:ro"]
    tmpfs: ["/run/pilothouse:uid=65532,gid=65532,mode=0700"]
    networks: {cluster: {aliases: [controller-1.cluster]}, edge: {}}

  controller-2:
    <<: *daemon
    command: [controller, run]
    environment:
      <<: *controller
      PILOTHOUSE_ID: "2"
      PILOTHOUSE_NAME: controller-2
      PILOTHOUSE_ADVERTISE__PEER: '["https://controller-2.cluster:7001"]'
      PILOTHOUSE_ADVERTISE__ROUTER: '["https://controller-2:7002"]'
      PILOTHOUSE_ADVERTISE__ADMIN: '["https://controller-2.cluster:7003"]'
      PILOTHOUSE_TLS__DIR: /tls/controller-2
      PILOTHOUSE_SERVICES__WEB: '["controller-2:7004"]'
    volumes: ["controller-2:/data", "tls:/tls:ro"]
    tmpfs: ["/run/pilothouse:uid=65532,gid=65532,mode=0700"]
    networks: {cluster: {aliases: [controller-2.cluster]}, edge: {}}

  controller-3:
    <<: *daemon
    command: [controller, run]
    environment:
      <<: *controller
      PILOTHOUSE_ID: "3"
      PILOTHOUSE_NAME: controller-3
      PILOTHOUSE_ADVERTISE__PEER: '["https://controller-3.cluster:7001"]'
      PILOTHOUSE_ADVERTISE__ROUTER: '["https://controller-3:7002"]'
      PILOTHOUSE_ADVERTISE__ADMIN: '["https://controller-3.cluster:7003"]'
      PILOTHOUSE_TLS__DIR: /tls/controller-3
      PILOTHOUSE_SERVICES__WEB: '["controller-3:7004"]'
    volumes: ["controller-3:/data", "tls:/tls:ro"]
    tmpfs: ["/run/pilothouse:uid=65532,gid=65532,mode=0700"]
    networks: {cluster: {aliases: [controller-3.cluster]}, edge: {}}

  router-1:
    <<: *daemon
    command: [router, run]
    depends_on: *controllers
    environment:
      <<: *router
      PILOTHOUSE_ID: router-1
      PILOTHOUSE_TLS__DIR: /tls/router-1
      PILOTHOUSE_OUTPUT__FORWARD: '[{service = "web", listen = "0.0.0.0:7000"}]'
    ports: ["127.0.0.1:${PILOTHOUSE_PORT-7000}:7000"]
    volumes: ["router-1:/data", "tls:/tls:ro"]
    networks: [edge]

  router-2:
    <<: *daemon
    command: [router, run]
    depends_on: *controllers
    environment: {<<: *router, PILOTHOUSE_ID: router-2, PILOTHOUSE_TLS__DIR: /tls/router-2}
    volumes: ["router-2:/data", "tls:/tls:ro"]
    networks: [edge]

  router-3:
    <<: *daemon
    command: [router, run]
    depends_on: *controllers
    environment: {<<: *router, PILOTHOUSE_ID: router-3, PILOTHOUSE_TLS__DIR: /tls/router-3}
    volumes: ["router-3:/data", "tls:/tls:ro"]
    networks: [edge]

  dashboard:
    <<: *daemon
    command:
      - dashboard
      - --tls-dir=/tls/viewer
      - --listen=0.0.0.0
      - --port=${PILOTHOUSE_DASHBOARD_PORT:-7005}
      - |-
        --greeting=The cluster is ready. Try, in another terminal:
          docker compose -f docker/compose.yaml exec controller-1 /pilothouse cluster status
          curl --insecure https://127.0.0.1:${PILOTHOUSE_PORT:-7000}/livez   # through a router
          docker compose -f docker/compose.yaml up --detach --scale router=20 router   # adds 20 routers
          docker compose -f docker/compose.yaml --profile fleet down --volumes   # deletes everything
        Compose compiles without optimization. For real traffic, build with PILOTHOUSE_BUILD=optimized.
        The dashboard, read-only:
    depends_on:
      router-1: {condition: service_healthy}
      router-3: {condition: service_healthy}
    environment: *operator
    healthcheck: {disable: true}
    ports: ["127.0.0.1:${PILOTHOUSE_DASHBOARD_PORT:-7005}:${PILOTHOUSE_DASHBOARD_PORT:-7005}"]
    volumes: ["tls:/tls:ro"]
    networks: [cluster, edge]

  # `up --scale router=20 router`: routers that enroll with a shared token, as those of a real fleet do.
  router:
    <<: *daemon
    profiles: [fleet]
    command: [router, run, --token-file, /token/token, --forward, "web=0.0.0.0:7000"]
    depends_on:
      token: {condition: service_completed_successfully}
    environment: {XDG_STATE_HOME: /data}
    healthcheck: {<<: *health, interval: 15s}
    volumes: [/data, "token:/token:ro"]
    networks: [edge]

  token:
    <<: *service
    profiles: [fleet]
    command: [token, create, --prefix=edge-, --uses=300, --out=/data/token, --tls-dir=/tls/admin]
    # A new cluster has formed once a router has its list. A drained or removed controller is never healthy.
    depends_on:
      router-2: {condition: service_healthy}
    environment: *operator
    restart: "no"
    healthcheck: {disable: true}
    volumes: ["token:/data", "tls:/tls:ro"]
    networks: [cluster]

  # `--profile upgrade`: finalizes an upgrade with the newer image. First replace the image of each controller and
  # router, for example:
  # PILOTHOUSE_IMAGE=NEWER docker compose up -d --no-deps --no-build controller-2
  upgrade:
    <<: *service
    image: ${PILOTHOUSE_NEWER_IMAGE:-pilothouse:newer}
    pull_policy: if_not_present
    build: *build
    profiles: [upgrade]
    command: [cluster, upgrade, finalize, --wait, --tls-dir, /tls/admin]
    environment: *operator
    restart: "no"
    healthcheck: {disable: true}
    volumes: ["tls:/tls:ro"]
    networks: [cluster]

  # `--profile hostile`: a controller that violates the protocol, and a router that knows no other controller.
  hostile:
    <<: *service
    profiles: [hostile]
    command:
      - conformance
      - router
      - --listen=0.0.0.0:7002
      - --advertise=https://hostile:7002
      - --tls-dir=/tls/hostile
      - --case=empty-list
      - --case=no-endpoints
      - --case=older-version
      - --case=foreign-cluster
      - --case=truncated
    restart: "no"
    healthcheck: {disable: true}
    volumes: ["tls:/tls:ro"]
    networks: [edge]

  hostile-target:
    <<: *daemon
    profiles: [hostile]
    command: [router, run]
    environment:
      <<: *router
      PILOTHOUSE_ID: router-1
      PILOTHOUSE_TLS__DIR: /tls/router-1
      PILOTHOUSE_SEEDS: '["https://hostile:7002"]'
    volumes: ["hostile-target:/data", "tls:/tls:ro"]
    networks: [edge]

  # `--profile observability`: Grafana at http://127.0.0.1:3000, with a dashboard and alert rules. Nothing is kept.
  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [observability]
    command: [--config.file=/etc/observability/prometheus.yaml, --storage.tsdb.path=/tmp/data, --storage.tsdb.retention.time=1d]
    # The owner of the volume with the certificate that verifies the controllers.
    user: "65532:65532"
    depends_on:
      pki: {condition: service_completed_successfully}
    volumes: ["./observability:/etc/observability:ro", "tls:/tls:ro"]
    tmpfs: [/tmp]
    ports: ["127.0.0.1:9090:9090"]
    networks: [edge]

  alertmanager:
    image: prom/alertmanager:v0.28.1
    profiles: [observability]
    volumes: ["./observability/alertmanager.yaml:/etc/alertmanager/alertmanager.yml:ro"]
    ports: ["127.0.0.1:9093:9093"]
    networks: [edge]

  grafana:
    image: grafana/grafana:12.1.0
    profiles: [observability]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/pilothouse.json
    volumes: ["./observability/grafana:/etc/grafana/provisioning:ro"]
    ports: ["127.0.0.1:3000:3000"]
    networks: [edge]

networks:
  # Only for controllers and operators.
  cluster: {internal: true}
  # Between routers and controllers.
  edge: {}

volumes:
  authority:
  tls:
  token:
  controller-1:
  controller-2:
  controller-3:
  router-1:
  router-2:
  router-3:
  hostile-target:
