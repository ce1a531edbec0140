#!/bin/sh
# Lists the backups of a cluster in Kubernetes, or runs `raftkv recover` on the volume of a stopped pod, in a Job.
set -eu
job=

usage() {
    cat <<END
usage: backups                    list the backups, the newest last
       backups NAME >FILE         copy one to this computer
       recover POD [OPTION...]    run \`raftkv recover\` on the volume of a stopped pod, such as kv-0

recover only reports, until you repeat it with --confirm=TOKEN. --set-aside empties the pod's data directory.
--backup=NAME takes the data from one of the backups, or from a file on this computer.
END
}

say() {
    printf '%s\n' "${0##*/}: $*" >&2
}

fail() {
    say "$@"
    exit 1
}

kube() {
    kubectl ${namespace:+--namespace "$namespace"} "$@"
}

as_json() {
    printf '"%s"' "$(printf '%s\n' "$1" | sed 's/[\\"]/\\&/g')"
}

# ---- a Job -----------------------------------------------------------------------------------------------------------

# start_job NAME MANIFEST PATCH: PATCH is for the pod's spec. The name gets a suffix, so that no earlier Job is in the way.
start_job() {
    patched=$(printf '%s\n' "$2" | kube patch --local --filename - --output json --patch '{
        "metadata": {"name": null, "generateName": "'"$1"'-", "ownerReferences": null},
        "spec": {"backoffLimit": 0, "ttlSecondsAfterFinished": 86400, "template": {"spec": '"$3"'}}}')
    job=$(printf '%s\n' "$patched" | kube create --filename - --output 'jsonpath={.metadata.name}')
    wait_for_start
}

# A Job that is left behind could be scheduled later, when nobody expects it.
delete_job() {
    [ -z "$job" ] || kube delete job "$job" --ignore-not-found --cascade=foreground --timeout 60s >/dev/null ||
        say "the Job $job is left; delete it"
    job=
}

# of_pod JSONPATH
of_pod() {
    kube get pods --selector "job-name=$job" --output "jsonpath={range .items[*]}$1{end}"
}

has_job_failed() {
    failed=$(kube get job "$job" --output 'jsonpath={.status.conditions[?(@.type=="Failed")].status}') || exit
    [ "$failed" = True ]
}

# There is no timeout: a new machine for the pod, or the move of its volume, may take minutes.
wait_for_start() {
    said=
    while :; do
        found=$(of_pod '{.metadata.name}/{.status.phase}')
        case $found in */Running | */Succeeded | */Failed) return ;; esac
        ! has_job_failed || fail "the Job has failed before its pod has started; repeat the command"
        found=${found:-$job}
        reason=$(kube get events --field-selector "type=Warning,involvedObject.name=${found%/*}" \
            --output 'jsonpath={range .items[*]}{.message}{"\n"}{end}' | tail -n 1)
        [ "$reason" = "$said" ] || say "waits for the pod of the Job $job (Ctrl-C cancels it): $reason"
        said=$reason
        sleep 1
    done
}

exit_as_job() {
    state='.status.containerStatuses[?(@.name=="recover")].state.terminated'
    until status=$(of_pod "{$state.exitCode}") && [ "$status" ]; do
        if has_job_failed && [ -z "$(of_pod "{$state.exitCode}")" ]; then
            fail "the Job's pod was deleted or evicted; run the command without --confirm to see what the volume has"
        fi
        sleep 1
    done
    kube logs "job/$job" --container recover
    [ "$status" -le 2 ] || say "the Job has ended with status $status: $(of_pod "{$state.reason} {$state.message}")"
    exit "$status"
}

# ---- the commands ----------------------------------------------------------------------------------------------------

# beside_backups SCRIPT [ARGUMENT]: runs the script in the folder of the backups, with this process's input and output.
beside_backups() {
    template=$(kube create job kv-backups --from cronjob/kv-backup --dry-run=client --output json)
    start_job kv-backups "$template" \
        '{"terminationGracePeriodSeconds": 0, "containers": [{"name": "backup", "command": ["sleep", "3000"], "args": null}]}'
    kube exec --stdin "job/$job" --container backup -- sh -ec "cd /backups; $1" sh "${2-}"
    delete_job
}

# shellcheck disable=SC2016 # the pod's shell expands these
backups() {
    if [ $# = 0 ]; then
        beside_backups 'ls | grep -E "[.]raftkv([.]zst)?$" || echo "there is no backup yet" >&2' </dev/null
    else
        [ ! -t 1 ] || fail "redirect the backup to a file, as in: $0 $1 >$1"
        beside_backups 'cat -- "$1"' "$1" </dev/null
    fi
}

# wait_until_stopped POD
wait_until_stopped() {
    claim=$(kube get persistentvolumeclaim "data-$1" --ignore-not-found --output name)
    [ "$claim" ] || fail "$1 has no volume data-$1; name a pod that has one, or apply the manifests, which creates them"
    replicas=$(kube get statefulset kv --ignore-not-found --output 'jsonpath={.spec.replicas}')
    [ "${replicas:-0}" -le "${1#kv-}" ] ||
        fail "$1 is not stopped; run: kubectl ${namespace:+--namespace $namespace }scale statefulset kv --replicas=0"
    kube wait --for delete "pod/$1" --timeout 60s >/dev/null ||
        fail "$1 has not ended; if its machine is off, delete the pod with --force"
}

recover() {
    pod=$1 arguments='' backup='' mounts='' volumes=''
    shift
    while [ $# != 0 ]; do
        case $1 in
        --backup=?*) backup=${1#*=} ;;
        --backup | --backup=)
            [ "${2-}" ] || fail "--backup needs a name, which \`backups\` shows"
            backup=$2 && shift
            ;;
        *) arguments="$arguments,$(as_json "$1")" ;;
        esac
        shift
    done
    wait_until_stopped "$pod"
    if [ -f "$backup" ]; then
        beside_backups 'cat >uploaded' <"$backup"
        backup=uploaded
    fi
    case $backup in '' | /*) ;; replaced-[1-9]*) backup=/data/$backup ;; *) backup=/backups/$backup ;; esac
    [ -z "$backup" ] || arguments="$arguments,$(as_json "--backup=$backup")"
    # Only if it is needed, since this volume may be lost too.
    case $backup in /backups | /backups/*)
        mounts=', "volumeMounts": [{"name": "backups", "mountPath": "/backups", "readOnly": true}]'
        volumes=', "volumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "kv-backup"}}]'
        ;;
    esac
    # The Helm chart keeps a Job with its pods' image and settings. A folder of `raftkv setup` has its own.
    template=
    [ "$namespace" ] || template=$(kube get configmap kv-recover --ignore-not-found --output 'jsonpath={.data.job}')
    [ "$template" ] || template=$(cat -- "$(dirname -- "$0")/$manifest")
    template=$(printf '%s\n' "$template" | sed "s/THE_POD/$pod/")
    start_job kv-recover "$template" '{"containers": [{"name": "recover", "args": ['"${arguments#,}]$mounts}]$volumes}"
    exit_as_job
}

# main NAMESPACE MANIFEST COMMAND [ARGUMENT...]: an empty NAMESPACE is kubectl's current one.
main() {
    namespace=$1 manifest=$2
    shift 2
    case " $* " in *" -h "* | *" --help "*) usage && exit ;; esac
    case $#:${1-}:${2-} in
    1:backups: | 2:backups:[!-]* | *:recover:kv-[0-9] | *:recover:kv-[1-9][0-9]) ;;
    *) usage >&2 && exit 2 ;;
    esac
    command -v kubectl >/dev/null || fail "install kubectl first"
    trap delete_job EXIT
    trap 'exit 130' INT TERM HUP PIPE
    "$@"
}

main '' kubernetes-recover.yaml "$@"
