services:
  web:
    image: busybox:1.35
    command: httpd -f -v -p 80 -h /www
    environment: { DATABASE_PASSWORD: "${PLANTED}" }
    secrets: [password]
    configs: [settings]
    deploy:
      replicas: 3
      placement: { constraints: [node.role == worker] }
    x-rswarm: { domain: "shop.test:80,tls=internal" }
  db:
    image: busybox:1.35
    command: [sh, -c, "echo ready; exec sleep 1000000", "${PLANTED}"]
    volumes: [data:/data]
    deploy:
      placement: { constraints: [node.hostname == m1] }
  search:
    image: busybox:1.35
    command: sleep 1000000
    deploy:
      resources: { reservations: { memory: 4096G } }
volumes:
  data:
secrets:
  password: { environment: PLANTED }
configs:
  settings: { content: "password = ${PLANTED}" }
