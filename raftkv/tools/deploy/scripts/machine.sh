#!/bin/sh
# Runs the member of a raftkv cluster on this machine. install.sh installs this script as raftkv-machine.
set -eu
root=

usage() {
    cat <<'END'
usage: raftkv-machine [--member NAME] COMMAND

  status             say whether the node serves (exit status 0), and show the members and the latest backup
  logs [-f] [-n N]   print the node's last 100 or N lines; -f: and all that follow
  start              start the node, and wait until it works
  stop               stop the node; warns if the cluster loses its quorum as a result
  restart [--force]  check the settings, restart the node, and wait until it works;
                     --force: even if the cluster may lose its majority meanwhile
  backup             make a backup now
  backups            list this machine's backups, the latest last
  recover [OPTIONS]  run `raftkv recover` for the stopped node; it only reports, until you add --confirm TOKEN;
                     --backup NAME: from a listed backup, or a path; --set-aside: only empty the data directory
  set-addresses ID=HOST:PORT...
                     for the stopped node, after all members have moved: store their new addresses
  uninstall          remove the node, its hourly backup and its keys; keep its data and its backups

--member chooses among several members on this machine. With --timeout SECONDS, start and restart give up
after that time without progress, in place of 60 s. They fail if the node exits. They succeed if it only
waits for the founding of the cluster, MEMBER ADD or a quorum, unless the restart itself has caused that.
END
}

wrong_usage() {
    printf '%s\n' "raftkv-machine: $*; --help tells more" >&2
    exit 2
}

. ./machine_member.sh

# ---- the commands ----------------------------------------------------------------------------------------------------

find_member() {
    names='' count=0
    for each in $(installed_members); do
        its_name=$(setting NAME "$each" | grep . || echo "${each##*/}")
        names="$names $its_name"
        case $wanted in '' | "$its_name" | "${each##*/}") target=$each name=$its_name count=$((count + 1)) ;; esac
    done
    [ -n "$names" ] || fail "no member is installed on this machine; run install.sh of its folder"
    [ $count = 1 ] || wrong_usage "give --member and one of:$names"
    id=$(setting ID "$target")
    if [ "$target" = "$root/etc/raftkv" ]; then form=systemd; else form=compose; fi
}

list_backups() {
    for file in "$(backup_folder)"/*; do
        case $file in *.raftkv | *.raftkv.zst) echo "${file##*/}" ;; esac
    done
}

do_status() {
    status=1
    case $(node_state) in
    running*) if ! accepts_clients; then echo "$name $outcome"; elif probe_node --health; then status=0; fi ;;
    stopped) echo "$name is stopped" ;;
    *) echo "$name has ended, and is started again and again; \`$machine logs\` says why" ;;
    esac
    run_client --timeout 5 STATUS || :
    echo "latest backup: $(list_backups | tail -n 1 | grep . || echo none)"
    backup_failure | sed 's/^/the last attempt at a backup has failed: /'
    return $status
}

do_logs() {
    show_log "$lines" ${follow:+--follow}
}

do_start() {
    is_running || check_lines "$target/node.env"
    start_node
    echo "$name $outcome"
}

do_stop() {
    if is_running && survey && $is_needed; then
        warn "without $name, the cluster has no majority, and does not serve"
    fi
    stop_node
    echo "$name is stopped"
}

# With one or two members, every restart interrupts the cluster.
refuse_blind_restart() {
    doubt="the members can't be asked, so it is not known whether the cluster needs $name"
    case $force:$(grep -cs : "$target/backup/addresses") in
    true:* | *:[12]) warn "$doubt" ;;
    *) fail "$doubt; look at \`$machine status\` and run install.sh again, or add --force" ;;
    esac
}

do_restart() {
    check_lines "$target/node.env"
    check_node
    if is_running; then
        survey
        if ! $serves && probe_node --health >/dev/null 2>&1; then
            must_serve=true
            survey # an election may just have ended
            $serves || refuse_blind_restart
        fi
        if $serves && $is_member; then must_serve=true; fi
        if $is_needed; then
            $force || [ -z "$awaited" ] ||
                fail "without $name, the cluster would have no majority; first bring back member $awaited, or add --force"
            warn "the cluster does not serve until $name is back"
        fi
    fi
    restart_node
    echo "$name $outcome"
}

do_backup() {
    make_backup || fail "the backup has failed"
}

do_backups() {
    if list_backups | grep .; then which="These backups are"; else which="There is no backup"; fi
    echo "$which in $(backup_folder)" >&2
}

require_stopped() {
    [ "$(node_state)" = stopped ] || fail "$name is running, or would be started again; first run: $machine stop"
}

do_set_addresses() {
    require_stopped
    run_on_data set-addresses "$@" >"$work/report"
    sed "s|raftkv set-addresses DIRECTORY|raftkv-machine set-addresses|; s|^  raftkv-node .*|  its new install.sh|" \
        "$work/report"
}

do_recover() {
    require_stopped
    if [ -n "$backup" ]; then
        for place in "$backup" "$(backup_folder)/$backup" "$(data_folder)/$backup"; do
            [ ! -e "$place" ] || { backup=$(readlink -f -- "$place") && break; }
        done
        [ -z "${backup##/*}" ] || fail "there is no backup $backup; give a path, or a name from: $machine backups"
    fi
    status=0 rewording="s|/\.host/|/|g; s|\`raftkv recover|\`raftkv-machine recover|g"
    run_recover "$backup" "$@" >"$work/report" 2>"$work/errors" || status=$?
    [ "$form" = systemd ] || rewording="s| /data\([/: ]\)| $(data_folder | sed 's/[|&\\]/\\&/g')\1|g; $rewording"
    sed "$rewording" "$work/report"
    sed "$rewording" "$work/errors" >&2
    return $status
}

# The settings and the certificates stay with the data: by them, install.sh knows whose these are.
do_uninstall() {
    data=$(data_folder) backups=$(backup_folder)
    do_stop
    remove_services
    rm -f "$target/server.key" "$target/peer.key" "$target/backup/client.key"
    [ -n "$(installed_members)" ] || rm -f "$script"
    echo "$name is uninstalled, and makes no more backups. These are kept:"
    printf '  %s\n' "data: $data" "backups: $backups" "settings: $target"
    echo "Its keys are deleted, except in the folder from which you have run install.sh."
}

verb='' wanted='' backup='' follow='' lines=100 force=false left=$#
while [ $left -gt 0 ]; do
    word=$1 left=$((left - 1))
    shift
    case $word in
    --member | --backup | --timeout | --lines | -n)
        [ $left -gt 0 ] || wrong_usage "$word needs a value"
        word=$word=$1 left=$((left - 1))
        shift
        ;;
    esac
    case $verb:$word in
    *:--member= | *:--backup=) wrong_usage "${word%=} needs a value" ;;
    *:--member=*) wanted=${word#*=} ;;
    *:-h | *:--help | :help) usage && exit ;;
    :status | :logs | :start | :stop | :restart | :backup | :backups | :recover | :uninstall) verb=$word ;;
    :set-addresses) verb=set_addresses ;;
    logs:-f | logs:--follow) follow=yes ;;
    logs:-n=* | logs:--lines=*) lines=${word#*=} ;;
    start:--timeout=* | restart:--timeout=*) timeout=${word#*=} ;;
    restart:--force) force=true ;;
    recover:--backup=*) backup=${word#*=} ;;
    recover:* | set_addresses:*) set -- "$@" "$word" ;;
    :*) wrong_usage "there is no command $word" ;;
    *) wrong_usage "$verb does not take $word" ;;
    esac
done
[ -n "$verb" ] || { usage >&2 && exit 2; }
for number in "$lines" "$timeout"; do
    case $number in '' | *[!0-9]* | ??????????*) wrong_usage "'$number' is not a number of up to nine digits" ;; esac
done
find_member
select_form
prepare_commands
"do_$verb" "$@"
