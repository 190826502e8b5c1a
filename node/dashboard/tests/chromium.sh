#!/bin/sh
# Starts Chromium in the network that cluster-tests/lab/src/browser.rs has chosen.
exec nsenter --net="$RSWARM_BROWSER_NETWORK" chromium "$@"
