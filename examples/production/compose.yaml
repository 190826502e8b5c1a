x-app: &app
  image: ${APP_IMAGE:-shop/app:1}
  init: true
  networks: [backend]
  secrets: [app_password]
  environment: &primary
    # libpq tries each replica until it finds the one that accepts writes.
    PGHOST: db-1,db-2,db-3
    PGTARGETSESSIONATTRS: read-write
    PGCONNECT_TIMEOUT: 2

services:
  web:
    <<: *app
    build: ./app
    command: [web]
    depends_on:
      migrate: {condition: service_completed_successfully}
    healthcheck: {test: "curl -fsS http://127.0.0.1:8000/health", interval: 10s, start_period: 1m, start_interval: 1s}
    deploy:
      replicas: 3
      update_config: {order: start-first}
      rollback_config: {order: start-first}
    x-rswarm:
      domain: ${DOMAIN:?name the shop's domain in .env}:8000

  worker:
    <<: *app
    command: [worker]
    depends_on:
      migrate: {condition: service_completed_successfully}

  migrate:
    <<: *app
    command: [migrate]
    depends_on:
      db: {condition: service_healthy}
    deploy: {mode: replicated-job}

  redis:
    image: redis:7.0
    command: --appendonly yes --protected-mode no
    networks: [backend]
    volumes: ["queue:/data"]

  db:
    image: shop/database:1
    build: ./database
    init: true
    networks: [backend, consensus]
    volumes:
      - db:/data
      - {type: tmpfs, target: /dev/shm, tmpfs: {size: 256m}}
    secrets:
      - postgres_password
      - replicator_password
      - app_password
      - {source: archive, target: /etc/pgbackrest/conf.d/archive.conf}
    configs:
      - {source: patroni, target: /etc/patroni/config.yml}
    # An update waits until each replica is ready. A copy or a restore may take hours, and must not be interrupted.
    healthcheck:
      test: curl -fsS http://127.0.0.1:8008/readiness
      interval: 1m
      retries: 1440
      start_period: 24h
      start_interval: 2s
    stop_grace_period: 2m
    deploy:
      replicas: 3
      placement: {constraints: [node.labels.data==true], max_replicas_per_node: 1}
      update_config: {delay: 10s}
    x-rswarm: {stateful: true, parallel_start: true, priority: high}

  etcd:
    image: shop/database:1
    command: [start-etcd]
    networks: [consensus]
    volumes: ["etcd:/data"]
    # A member is unhealthy without a majority, and a restart would not help it.
    healthcheck: {test: etcdctl endpoint health, interval: 1m, retries: 1440, start_period: 24h, start_interval: 2s}
    deploy:
      replicas: 3
      placement: {constraints: [node.labels.data==true], max_replicas_per_node: 1}
    x-rswarm: {stateful: true, parallel_start: true, priority: high}

  backup:
    image: shop/database:1
    command: [back-up]
    init: true
    networks: [backend]
    secrets: [postgres_password]
    environment: *primary
    deploy:
      mode: replicated-job
      restart_policy: {delay: 1m, max_attempts: 3}
    x-rswarm: {schedule: "30 3 * * *"}

  check:
    image: shop/database:1
    command: [check-replicas]
    networks: [consensus]
    deploy:
      mode: replicated-job
      restart_policy: {delay: 30s, max_attempts: 2}
    x-rswarm: {schedule: "*/5 * * * *"}

networks:
  backend:
    driver_opts: {encrypted: "true"}
  consensus:
    driver_opts: {encrypted: "true"}
    internal: true

volumes:
  queue:
    x-rswarm:
      standby: {copies: 1, every: 10s}
      failover: {auto: true, max_loss: 1m}
  # pgBackRest saves the database, and Patroni can fill an empty etcd again.
  db:
    x-rswarm: {backup: none}
  etcd:
    x-rswarm: {backup: none}

configs:
  patroni: {file: ./database/patroni.yml, template_driver: golang}

secrets:
  postgres_password: {external: true, name: shop_postgres_password}
  replicator_password: {external: true, name: shop_replicator_password}
  app_password: {external: true, name: shop_app_password}
  archive: {external: true, name: shop_archive}
