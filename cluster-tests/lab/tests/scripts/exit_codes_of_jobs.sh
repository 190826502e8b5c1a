#!/bin/bash
# Runs several jobs at the same time, and reads the exit code of each.
declare -A jobs
for code in 0 3; do
  jobs[$code]=$(rswarm run -d --name "job-$code" busybox:1.35 sh -c "echo job $code; exit $code")
done
for code in 0 3; do
  echo "$(rswarm wait "${jobs[$code]}") $(rswarm logs "job-$code")"
done
rswarm run --rm busybox:1.35 sh -c 'exit 7'; echo "$?"
rswarm run --rm busybox:1.35 nosuchprogram 2>/dev/null; echo "$?"
rswarm inspect -f '{{.Name}} {{.State.ExitCode}} {{.State.Running}}' job-0 job-3
rswarm rm job-0 job-3
#> 0 job 0
#> 3 job 3
#> 7
#> 127
#> /job-0 0 false
#> /job-3 3 false
#> job-0
#> job-3
