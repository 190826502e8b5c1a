scope: shop
name: db-{{.Task.Slot}}
etcd3:
  hosts: [etcd-1:2379, etcd-2:2379, etcd-3:2379]
restapi:
  listen: 0.0.0.0:8008
  connect_address: db-{{.Task.Slot}}:8008
  authentication: {username: postgres, password: '{{secret "postgres_password"}}'}

bootstrap:
  method: archive
  archive: {command: create-database, no_params: true, keep_existing_recovery_conf: true}
  post_bootstrap: prepare-database
  # Patroni copies these settings to an empty etcd. Afterwards, change them with patronictl edit-config.
  dcs:
    # A commit returns only when a second replica has it, and only that replica may take over.
    synchronous_mode: true
    synchronous_mode_strict: true
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    postgresql:
      use_pg_rewind: true
      remove_data_directory_on_rewind_failure: true
      recovery_conf:
        restore_command: pgbackrest archive-get %f "%p"
      parameters:
        archive_mode: "on"
        archive_command: pgbackrest archive-push "%p"
        archive_timeout: 60s
        max_connections: 200
        max_slot_wal_keep_size: 10GB
        wal_receiver_timeout: 10s
        wal_sender_timeout: 10s

postgresql:
  listen: 0.0.0.0:5432
  connect_address: db-{{.Task.Slot}}:5432
  data_dir: /data/postgres
  use_unix_socket: true
  basebackup: {checkpoint: fast}
  authentication:
    superuser: {username: postgres, password: '{{secret "postgres_password"}}'}
    replication: {username: replicator, password: '{{secret "replicator_password"}}'}
  pg_hba:
    - local all postgres peer
    - host all all all scram-sha-256
    - local replication replicator scram-sha-256
    - host replication replicator all scram-sha-256
