#!/bin/sh
# Cron job that prints only the removed objects, so that cron sends a mail only if there are any.
# alone
set -e
old=$(rswarm run -d --label job=old busybox:1.35 true)
kept=$(rswarm run -d --label job=kept --name nc-kept busybox:1.35 true)
rswarm wait "$old" "$kept" | uniq
rswarm volume create nc-old >/dev/null
rswarm network create nc-old >/dev/null
rswarm container prune -f --filter until=24h
rswarm container prune --force --filter label=job=old | sed "s/$old/OLD/"
rswarm volume prune -f
rswarm volume prune --all --force | head -n 2
rswarm network prune -f
rswarm image prune -f
rswarm ps -aq --no-trunc -f status=exited | xargs -r rswarm rm | sed "s/$kept/KEPT/"
rswarm system prune -f
#> 0
#> Total reclaimed space: 0B
#> Deleted Containers:
#> OLD
#> 
#> Total reclaimed space: 0B
#> Total reclaimed space: 0B
#> Deleted Volumes:
#> nc-old
#> Deleted Networks:
#> nc-old
#> 
#> Total reclaimed space: 0B
#> KEPT
#> Total reclaimed space: 0B
