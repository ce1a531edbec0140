#!/bin/sh
# Lists the backups of a cluster in Kubernetes, or recovers a pod's volume, with the manifests in this folder.
# shellcheck source=raftkv/tools/deploy/scripts/jobs.sh
. "$(dirname -- "$0")/../raftkv/tools/deploy/scripts/jobs.sh"
