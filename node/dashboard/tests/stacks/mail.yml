services:
  relay:
    image: busybox:1.35
    command: sleep 1000000
    healthcheck: { test: "wget -q -O- http://127.0.0.1:25", interval: 1s, retries: 1 }
    deploy:
      restart_policy: { max_attempts: 3, delay: 100ms }
      placement: { constraints: [node.hostname == w1] }
