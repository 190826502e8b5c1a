# Users' text in every place that a page shows.
services:
  talker:
    image: busybox:1.35
    command:
      - sh
      - -c
      - |
        head -c 20000 /dev/zero | tr '\0' x; echo
        echo "$$HOSTILE"
        printf '\033[31mred\033[0m \033]0;title\007\033]8;;javascript:alert(1)\007link\033]8;;\007\033[2J\033[H end\n'
        printf 'bytes \377\376 \000 end\n'
        echo "ERROR the order 17 failed" >&2
        exec sleep 1000000
    environment: { HOSTILE: "${HOSTILE}" }
    labels: { note: "${HOSTILE}" }
    deploy:
      labels: { note: "${HOSTILE}" }
      placement: { constraints: [node.hostname == w1] }
  sick:
    image: busybox:1.35
    command: sleep 1000000
    environment: { HOSTILE: "${HOSTILE}" }
    healthcheck: { test: 'echo "$$HOSTILE"; exit 1', interval: 1s, retries: 1 }
    deploy:
      restart_policy: { max_attempts: 3, delay: 100ms }
      placement: { constraints: [node.hostname == w1] }
