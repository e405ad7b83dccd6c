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
# Each identity has its key in a volume of its own. Only the service `pki` mounts all of them, and the CA.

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
  PILOTHOUSE_CHECKS__WEB: '{url = "https://{address}/readyz", ca = "/keys/ca-controllers.pem"}'
  PILOTHOUSE_TLS__DIR: /keys
  PILOTHOUSE_BACKUP__DIR: /backup
  # Every user who can `exec` into this container is an operator.
  PILOTHOUSE_ADMIN_SOCKET: /run/pilothouse/admin.sock

x-router-environment: &router
  PILOTHOUSE_DATA_DIR: /data/router
  PILOTHOUSE_SEEDS: '["https://controller-1:7002", "https://controller-2:7002", "https://controller-3:7002"]'
  PILOTHOUSE_HTTP: "127.0.0.1:7080"
  # The volume is writable, because a router renews its own certificate.
  PILOTHOUSE_TLS__DIR: /keys

services:
  # Runs at every start. It creates the CA and missing certificates, and renews those that are due.
  pki:
    <<: *service
    pull_policy: if_not_present
    build: &build
      context: ..
      dockerfile: docker/Dockerfile
      target: ${PILOTHOUSE_TARGET:-built}
      args: {PILOTHOUSE_BUILD: "${PILOTHOUSE_BUILD:-quick}"}
    command:
      - pki
      - cluster
      - --dir=/authority
      - --out=/tls
      - --trust-domain=containers.pilothouse
      - --shared-volume=/shared
      - --former-project=/former
    network_mode: none
    restart: "no"
    healthcheck: {disable: true}
    volumes:
      - authority:/authority
      - tls:/tls
      - admin-keys:/tls/admin
      - viewer-keys:/tls/viewer
      - controller-1-keys:/tls/controller-1
      - controller-2-keys:/tls/controller-2
      - controller-3-keys:/tls/controller-3
      - router-1-keys:/tls/router-1
      - router-2-keys:/tls/router-2
      - router-3-keys:/tls/router-3
      # Up to 0.12, `tls` had all keys. The mounts above hide them, so `pki` copies them from here.
      - tls:/shared:ro
      - former-project:/former:ro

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
      PILOTHOUSE_SERVICES__WEB: '["controller-1:7004"]'
    ports: ["127.0.0.1:${PILOTHOUSE_GRPC_PORT-7002}:7002"]
    volumes: ["controller-1:/data", "controller-1-keys:/keys:ro", "backups:/backup"]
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
      PILOTHOUSE_SERVICES__WEB: '["controller-2:7004"]'
    volumes: ["controller-2:/data", "controller-2-keys:/keys:ro", "backups:/backup"]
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
      PILOTHOUSE_SERVICES__WEB: '["controller-3:7004"]'
    volumes: ["controller-3:/data", "controller-3-keys:/keys:ro", "backups:/backup"]
    tmpfs: ["/run/pilothouse:uid=65532,gid=65532,mode=0700"]
    networks: {cluster: {aliases: [controller-3.cluster]}, edge: {}}

  router-1:
    <<: *daemon
    command: [router, run]
    depends_on: *controllers
    environment:
      <<: *router
      PILOTHOUSE_ID: router-1
      PILOTHOUSE_OUTPUT__FORWARD: '[{service = "web", listen = "0.0.0.0:7000"}]'
    ports: ["127.0.0.1:${PILOTHOUSE_PORT-7000}:7000"]
    volumes: ["router-1:/data", "router-1-keys:/keys"]
    networks: [edge]

  router-2:
    <<: *daemon
    command: [router, run]
    depends_on: *controllers
    environment: {<<: *router, PILOTHOUSE_ID: router-2}
    volumes: ["router-2:/data", "router-2-keys:/keys"]
    networks: [edge]

  router-3:
    <<: *daemon
    command: [router, run]
    depends_on: *controllers
    environment: {<<: *router, PILOTHOUSE_ID: router-3}
    volumes: ["router-3:/data", "router-3-keys:/keys"]
    networks: [edge]

  dashboard:
    <<: *daemon
    command:
      - dashboard
      - --tls-dir=/keys
      - --listen=0.0.0.0
      - --port=${PILOTHOUSE_DASHBOARD_PORT:-7005}
      - |-
        --greeting=The cluster is ready. Try, in another terminal:
          docker compose -f docker/compose.yaml exec controller-1 /pilothouse cluster status
          curl --insecure https://127.0.0.1:${PILOTHOUSE_PORT:-7000}/livez   # through a router
          docker compose -f docker/compose.yaml up --detach --scale router=20 router   # adds 20 routers
          docker compose -f docker/compose.yaml down --volumes   # deletes everything
        Compose compiles without optimization. For real traffic, build with PILOTHOUSE_BUILD=optimized.
        The dashboard, read-only:
    depends_on:
      router-1: {condition: service_healthy}
      router-3: {condition: service_healthy}
    environment: *operator
    healthcheck: {disable: true}
    ports: ["127.0.0.1:${PILOTHOUSE_DASHBOARD_PORT:-7005}:${PILOTHOUSE_DASHBOARD_PORT:-7005}"]
    volumes: ["viewer-keys:/keys:ro"]
    networks: [cluster, edge]

  # `up --scale router=20 router`: routers that enroll with a shared token, as those of a real fleet do.
  router:
    <<: *daemon
    # Not a profile, because `down` would leave the containers of a profile behind.
    scale: 0
    command: [router, run, --token-file, /token/token, --forward, "web=0.0.0.0:7000"]
    depends_on:
      token: {condition: service_completed_successfully}
    environment: {XDG_STATE_HOME: /data}
    healthcheck: {<<: *health, interval: 15s}
    # The router's files are in its container, because Compose would leave a volume behind for each removed router. Its
    # user can write only to the image's empty folders.
    read_only: false
    volumes: ["token:/token:ro"]
    networks: [edge]

  # Runs at every start. It keeps a token that still works, and also succeeds without a majority.
  token:
    <<: *service
    command: [token, create, --standing, --prefix=edge-, --uses=1000, --forget-after=10m, --out=/data/token, --tls-dir=/keys]
    # A new cluster has formed once a router has its list. A drained or removed controller is never healthy.
    depends_on:
      router-2: {condition: service_healthy}
    environment: *operator
    restart: "no"
    healthcheck: {disable: true}
    volumes: ["token:/data", "admin-keys:/keys:ro"]
    networks: [cluster]

  # `--profile upgrade`: finalizes an upgrade with the newer image. README.md has the steps before that.
  upgrade:
    <<: *service
    image: ${PILOTHOUSE_NEWER_IMAGE:-pilothouse:newer}
    pull_policy: if_not_present
    build: *build
    profiles: [upgrade]
    command: [cluster, upgrade, finalize, --wait, --tls-dir, /keys]
    environment: *operator
    restart: "no"
    healthcheck: {disable: true}
    volumes: ["admin-keys:/keys:ro"]
    networks: [cluster]

  # `--profile observability`: Grafana at http://127.0.0.1:3000, with a dashboard and alert rules. Nothing is kept.
  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [observability]
    command: [--config.file=/etc/observability/prometheus.yaml, --storage.tsdb.path=/tmp/data, --storage.tsdb.retention.time=1d]
    # The owner of the volume with the certificate that verifies the controllers.
    user: "65532:65532"
    depends_on:
      pki: {condition: service_completed_successfully}
    volumes: ["./observability:/etc/observability:ro", "viewer-keys:/keys:ro"]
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
  # For certificates that you issue by hand.
  tls:
  token:
  backups:
  controller-1:
  controller-2:
  controller-3:
  router-1:
  router-2:
  router-3:
  admin-keys:
  viewer-keys:
  controller-1-keys:
  controller-2-keys:
  controller-3-keys:
  router-1-keys:
  router-2-keys:
  router-3-keys:
  # See .env.
  former-project:
    name: ${FORMER_PROJECT_VOLUME:-pilothouse_no-former-project}
