#!/bin/bash
# Output that must not be changed: an archive, a text without a newline at its end, and a log that is read in parts.
rswarm run --rm busybox:1.35 printf 'no newline' | od -An -c | tr -d ' '
rswarm run --name oa-log --log-opt labels=tier --label tier=web busybox:1.35 sh -c 'echo one; echo two >&2; printf three' >/dev/null 2>&1
rswarm logs oa-log 2>/dev/null | od -An -c | tr -d ' '
rswarm logs oa-log 2>&1 >/dev/null
rswarm logs --details oa-log 2>&1 >/dev/null
rswarm logs --until 1h oa-log 2>&1 | wc -c
rswarm logs --until "$(date -d '+1 hour' +%s)" --since 1h oa-log 2>&1 | wc -c
rswarm rm oa-log >/dev/null
rswarm run --rm busybox:1.35 tar -cf - -C /bin busybox | tar tf -
rswarm run --rm -a stderr busybox:1.35 sh -c 'echo shown >&2; echo hidden' 2>&1
#> nonewline
#> one\nthree
#> two
#> tier=web two
#> 0
#> 13
#> busybox
#> shown
