#!/bin/bash
# Builds images with rswarm's own command line, also through SSH, and deploys a stack with build sections.
# alone
set -eu
export HOME="$PWD"
mkdir -p app/src docs bin
echo one > app/src/page
echo hidden > app/src/debug.log
echo '**/*.log' > app/.dockerignore
echo manual > docs/index
echo hunter2 > password
cat > app/Dockerfile <<'END'
FROM busybox:1.35 AS base
ARG GREETING=hello
COPY src /src
RUN --mount=type=secret,id=file --mount=type=secret,id=variable,env=V \
    echo "$GREETING $(cat /run/secrets/file) ${V:-none}" > /said
FROM scratch AS files
COPY --from=base /said /src /
COPY --from=docs index /
FROM base
CMD ["sleep", "600"]
END

GREETING=hi TOKEN=t0p rswarm build -q -t b-app:1 --iidfile id --build-arg GREETING --label tier=test \
  --secret id=file,src=password --secret id=variable,env=TOKEN app > printed
test "$(cat id)" = "$(cat printed)"
rswarm run --rm b-app:1 sh -c 'cat /said; ls /src'
#> hi hunter2 t0p
#> page
rswarm image inspect --format '{{.Config.Labels.tier}}' "$(cat id)"
#> test

# Replaces ssh and runs the command on this machine.
printf '#!/bin/sh\nwhile [ "$1" != -- ]; do shift; done\nshift 2\nexec "$@"\n' > bin/ssh
chmod +x bin/ssh
PATH="$PWD/bin:$PATH" rswarm -H ssh://root@m1.example.com buildx build --target files --build-context docs=docs \
  --build-arg GREETING=hi -o out -o type=tar,dest=out.tar app 2> progress
grep -c ' CACHED$' progress
#> 2
echo $(ls out) / $(tar tf out.tar | sort)
#> index page said / index page said

rswarm build -q -o - app | head -c 1 > /dev/null
echo "code ${PIPESTATUS[0]}"
#> code 0
tar czC app . | rswarm build -q --output type=docker,dest=image.tar,name=b-app:2 -
rswarm load --input image.tar
#> Loaded image: b-app:2

printf 'FROM busybox:1.35\nARG TOKEN\nRUN echo why; exit 3\n' > Failing
rswarm build -q -f - docs < Failing 2>&1 | sed '/^still waiting/d; s/^[0-9][0-9.]* //' | head -n 10
#> ------
#>  > [2/2] RUN echo why; exit 3:
#> why
#> ------
#> Dockerfile:3
#> --------------------
#>    1 |     FROM busybox:1.35
#>    2 |     ARG TOKEN
#>    3 | >>> RUN echo why; exit 3
#> --------------------
rswarm build --check -q -f Failing docs > report || echo "code $?"
#> code 1
grep -c 'SecretsUsedInArgOrEnv\|>>> ARG TOKEN' report
#> 2
rswarm build docs 2>&1 || echo "code $?"
#> error: the Dockerfile docs/Dockerfile does not exist
#> code 3

printf 'FROM busybox:1.35\nRUN --mount=type=secret,id=v,env=V echo started; sleep 31337\n' | iconv -t UTF-16 > Slow
V=only-in-memory rswarm build -f Slow --secret id=v,env=V docs 2> progress &
until grep -q ' started$' progress; do sleep 0.1; done
grep -rl only-in-memory /var/lib/rswarm/containers/build-* || echo "code $?"
#> code 1
kill -INT $!
wait $! || echo "code $?"
#> code 130
while pgrep -f '^sleep 31337' > /dev/null; do sleep 0.1; done

cat > compose.yml <<'END'
services:
  app:
    build: {context: app, args: [GREETING=stack], secrets: [file]}
    init: true
  more:
    build:
      context: docs
      additional_contexts: {app: "service:app"}
      dockerfile_inline: |
        FROM app
        COPY index /
    init: true
  old:
    image: busybox:1.35
    build: elsewhere
    deploy: {replicas: 0}
secrets:
  file: {file: password}
END
deploy() { rswarm stack deploy --resolve-image never -c compose.yml "$@" b > /dev/null 2> progress; }
tasks() { for service in b_app b_more; do rswarm service ps -q -f desired-state=running $service; done; }
deploy
grep '^warning' progress | sed "s:$PWD:.:"
#> warning: service b_old is not built and uses the image busybox:1.35: the context ./elsewhere does not exist
rswarm exec b_more.1 cat /index /said
#> manual
#> stack hunter2 none
tasks > before
rswarm stack diff --resolve-image never -c compose.yml b 2> /dev/null
#> Nothing would change
echo changed > docs/index
rswarm stack diff --resolve-image never -c compose.yml b 2> /dev/null | grep -o 'service b_.*'
#> service b_more
deploy --no-build
tasks | diff before -
deploy
tasks | grep -c -f before
#> 1
rswarm exec b_more.1 cat /index
#> changed
# A mistake must not lead to a deploy of the old image.
sed -i 's/^      context: docs$/&\n      sbom: true/; s/^  more:$/&\n    image: b_more/' compose.yml
deploy || grep -o 'services.more.*' progress
#> services.more.build.sbom is not supported
rswarm stack rm --detach=false b > /dev/null

rswarm system df --format '{{.Type}} {{.TotalCount}}' | grep -c '^Build Cache [1-9]'
#> 1
rswarm builder prune --force --all --filter until=24h
#> Total reclaimed space: 0B
rswarm rmi b-app:1 b-app:2 b_app b_more > /dev/null
rswarm system prune --force | grep '^Deleted build'
#> Deleted build cache objects:
rswarm builder du --quiet
