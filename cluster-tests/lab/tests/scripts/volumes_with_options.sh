#!/bin/sh
# Shares a volume in memory between two containers, and checks the errors for invalid options.
rswarm volume create --label vo --opt type=tmpfs --opt device=tmpfs --opt o=size=8m,uid=7 vo-scratch
writer=$(rswarm run -d -v vo-scratch:/s busybox:1.35 sh -c 'stat -c %u /s; echo shared > /s/file; sleep 1000')
until rswarm logs "$writer" | grep 7; do sleep 0.1; done
until rswarm run --rm -v vo-scratch:/s busybox:1.35 cat /s/file 2>/dev/null; do sleep 0.1; done
rswarm volume inspect --format '{{.Driver}} {{.Scope}} {{.Options.o}}' vo-scratch
rswarm rm -f "$writer" >/dev/null
rswarm run --rm -v vo-scratch:/s busybox:1.35 sh -c 'ls /s | wc -l'
rswarm run --rm --mount 'src=vo-odd,dst=/o,"volume-opt=o=colour=red",volume-opt=type=tmpfs,volume-opt=device=x' busybox:1.35 true 2>&1 | grep -o 'refuses option "colour"'
rswarm volume create --opt type=nfs vo-half 2>&1 | grep -m 1 -v '^still waiting'
rswarm volume rm vo-scratch vo-odd
#> vo-scratch
#> 7
#> shared
#> local local size=8m,uid=7
#> 0
#> refuses option "colour"
#> error: option "type" of the local driver also needs option "device"
#> vo-scratch
#> vo-odd
