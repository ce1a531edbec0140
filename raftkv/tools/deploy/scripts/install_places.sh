# shellcheck shell=sh disable=SC2154,SC2034
# ---- where the files of this folder belong ---------------------------------------------------------------------------

# shellcheck disable=SC2034 # only install.sh uses $owner
read_folder() {
    if [ "$form" = systemd ]; then
        owner=raftkv manager=systemctl services="raftkv.service raftkv-backup.service raftkv-backup.timer"
    else
        owner=10001 manager=docker services=compose.yaml
    fi
    certificates="server.pem peer.pem backup/client.pem ca.pem peer-ca.pem"
    name=$(setting NAME "$here") id=$(setting ID "$here")
    [ "$form" = systemd ] || [ -n "$name" ] || fail "$here/node.env has no RAFTKV_NAME; delete it, and repeat raftkv setup"
    if [ "$form" = systemd ]; then target=$root/etc/raftkv; else target=$root/etc/raftkv/$name; fi
}

check_is_same_member() {
    if [ ! -e "$target/node.env" ] || is_same_member "$target"; then return 0; fi
    first='' data=$root/var/lib/raftkv
    [ "$form" = systemd ] || data="the volume raftkv-$(echo "$name" | tr . -)_data"
    if installed_members | grep -qxF "$target"; then first="run raftkv-machine uninstall, and then "; fi
    fail "$target belongs to another member or cluster; check that this is the machine for $name. To replace" \
        "that member, ${first}move $target and its data (by default $data) away"
}

# place_of FILE
place_of() {
    case ${staged+staged}:$1 in
    staged:*) echo "$staged/$1" ;;
    :raftkv-machine) echo "$script" ;;
    *.service | *.timer) echo "$unit_folder/$1" ;;
    *) echo "$target/$1" ;;
    esac
}

# Whether $target/running has the settings with which the node runs. Otherwise they are the installed ones.
has_saved_settings() {
    is_running && [ "$(cat "$target/running/instance" 2>/dev/null)" = "$(node_instance)" ]
}
