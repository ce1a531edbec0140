#!/bin/sh
# Lists the backups of a cluster in Kubernetes, or recovers a pod's volume, with the manifests in this folder.
# shellcheck source=raftkv/cli/cluster/scripts/jobs.sh
. "$(dirname -- "$0")/../raftkv/cli/cluster/scripts/jobs.sh"
