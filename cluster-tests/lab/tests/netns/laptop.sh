#!/bin/bash
# Deploys a project to m1 over SSH, copies files in both directions, logs in to a registry, and opens the dashboard.
set -eu
export HOME="$PWD"
rswarm context create prod --docker host=ssh://m1 > /dev/null
rswarm context use prod > /dev/null
rswarm load --input "$BUSYBOX" > /dev/null

mkdir -p shop/src/deep shop/conf
cd shop
echo built > src/deep/page
echo travelled > conf/settings
printf 'FROM busybox:1.35\nCOPY src /src\nCMD ["sleep", "600"]\n' > Dockerfile
echo 'services: {web: {build: ., init: true, volumes: ["./conf:/conf:ro"]}}' > compose.yml
rswarm up --resolve-image never >&2
rswarm exec shop_web.1 cat /src/deep/page /conf/settings
#> built
#> travelled
rswarm up --resolve-image never --here 2>&1 | grep -o 'only a client'
#> only a client
test "$(rswarm ps --latest --format '{{.Platform}}')" = "$(rswarm version --format 'linux/{{.Server.Arch}}')"
cd ..

mkdir -p files/sub real
echo content > files/sub/file
chmod 640 files/sub/file
ln files/sub/file files/again
ln -s sub/file files/link
mkfifo -m 600 files/pipe
# On macOS, /tmp is such a link.
ln -s real tmp
rswarm cp files shop_web.1:/
rswarm cp shop_web.1:/files tmp/back
(cd real/back; stat -c '%n %A %h' again link pipe)
#> again -rw-r----- 2
#> link lrwxrwxrwx 1
#> pipe prw------- 1
rswarm cp --follow-link files/link shop_web.1:/followed
rswarm exec shop_web.1 cat /followed
#> content
rswarm cp shop_web.1:/src/deep/page files/link
cat files/sub/file
#> built

# A link in the folder for a build's result never leads out of it.
mkdir out outside
ln -s "$PWD/outside" out/src
printf 'FROM scratch\nCOPY src /src\n' | rswarm build -q -f - -o out shop 2>&1 | grep -o 'cannot overwrite.*'
#> cannot overwrite non-directory with directory: src
ls outside

until ssh m1 ss -Hltn 2> /dev/null | grep -q :5000; do sleep 0.1; done
echo sesame | rswarm login --username ada --password-stdin 127.0.0.1:5000
#> Login Succeeded

rswarm ui --no-open --listen 7380 < /dev/null > link &
until grep -q http link; do sleep 0.1; done
curl --silent --noproxy '*' --output /dev/null --write-out '%{http_code}\n' http://127.0.0.1:7380/
#> 200
kill $!
wait $!
