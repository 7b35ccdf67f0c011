#!/bin/bash
# Runs each script that the test sends over the serial port, and responds with its exit status and its output.
# A NUL byte ends a script or a response.
ports=(/dev/vport*p1)
exec 3<>"${ports[0]}"
while IFS= read -r -d '' -u 3 script; do
  bash -ec "$script" </dev/null >/run/agent.out 2>&1 3>&-
  status=$?
  printf '%s %s\0' $status "$(</run/agent.out)" >&3
done
