# shellcheck shell=sh disable=SC2154
# ---- the program under systemd ---------------------------------------------------------------------------------------
# A running node imports lazily, so its environment never changes. Each package gets its own, and the programs in
# /opt/raftkv/bin become links to it.

links=/opt/raftkv/bin packages=/opt/raftkv/packages
programs="raftkv raftkv-etcd raftkv-node"

# The operator may have chosen another Python than the system's.
base_python() {
    readlink -e "$(node_python)" || readlink -e /usr/bin/python3 || readlink -e "$(command -v python3)"
}

# Both print nothing for an installation by hand.
linked_package() {
    readlink "$links/raftkv-node" | sed -n "s|^$packages/\([^/]*\)/.*|\1|p"
}

running_package() {
    tr '\0' '\n' 2>/dev/null <"/proc/$(node_pid)/cmdline" | sed -n "1s|^$packages/\([^/]*\)/.*|\1|p"
}

# A node needs the list of its peers only at its start.
node_variables() {
    grep -a ^RAFTKV_ | grep -avE '^RAFTKV_(MEMBERS|JOIN)=' | sort
}

report_program() {
    if [ -z "$wanted" ]; then
        report_version
    elif [ "$(node_program)" != "$links/raftkv-node" ]; then
        fact obstacle "its unit runs $(node_program), but --package installs $links/raftkv-node; change the unit"
    elif [ ! -e "$packages/$wanted/complete" ]; then
        fact unprepared
        "$(base_python)" -c 'import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 10))' 2>/dev/null ||
            fact obstacle "it needs Python 3.10 or later with venv, as from: apt install python3-venv"
    fi
    [ -z "$wanted" ] || [ "$wanted" = "$(linked_package)" ] || fact changes_program
    [ -n "$(running_variables)" ] || return 0
    [ "$(running_package)" = "$(linked_package)" ] || fact changes_program
    # This finds an edit on the machine, and an installation by an install.sh of 1.4.0.
    if run_unit "$unit_folder/raftkv.service" '' printenv >"$work/variables" 2>/dev/null; then
        [ "$(running_variables | node_variables)" = "$(node_variables <"$work/variables")" ] || fact outdated
    fi
}

report_version() {
    if program=$(readlink -e "$(node_program)" || readlink -e "$(command -v raftkv-node)"); then
        set -- "${program%/bin/*}"/lib/*/site-packages/raftkv-*.dist-info
        if [ $# = 1 ] && [ -e "$1" ]; then
            fact version "$(basename "${1##*/raftkv-}" .dist-info)"
        else
            fact version "$("$program" --version | first_version)"
        fi
    else
        fact obstacle "raftkv is not installed; add --package WHEEL"
    fi
}

wanted_build() {
    echo "$wanted"
}

# do_prepare [OPTION OF PIP]
do_prepare() {
    new=$packages/$wanted
    [ ! -e "$new/complete" ] || return 0
    if ! make_environment "$@" >"$work/pip" 2>&1; then
        rm -rf "$new"
        tail -n 12 "$work/pip"
        fail "the package can't be installed; a machine without a network needs a directory with all wheels"
    fi
    if ! { "$new/bin/raftkv-node" --version && "$new/bin/raftkv" --version; } >"$work/check" 2>&1; then
        rm -rf "$new"
        fail "the package does not run: $(tail -n 1 "$work/check")"
    fi
    sync -f "$new"
    touch "$new/complete"
    sync "$new"
}

# raftkv itself never comes from an index, which may have another build of this version.
make_environment() {
    set -- "$new/bin/pip" install --quiet --disable-pip-version-check --no-cache-dir --find-links "$here/wheels" "$@"
    "$(base_python)" -m venv --clear "$new" &&
        PIP_CONFIG_FILE=/dev/null "$@" --isolated --no-index --no-deps "raftkv==${wanted%-*}" &&
        "$@" "raftkv==${wanted%-*}"
}

remember_program() {
    mkdir "$work/programs"
    former_package=$(linked_package)
    for each in $programs; do
        [ ! -e "$links/$each" ] || cp -a "$links/$each" "$work/programs"
    done
}

switch_program() {
    [ -n "$wanted" ] || return 0
    mkdir -p "$links"
    for each in $programs; do
        ln -sf "$packages/$wanted/bin/$each" "$links/$each.new"
        mv -f "$links/$each.new" "$links/$each"
    done
}

restore_program() {
    for each in $programs; do
        [ -n "$wanted" ] && [ -e "$work/programs/$each" ] || continue
        cp -dp "$work/programs/$each" "$links/$each.new"
        mv -f "$links/$each.new" "$links/$each"
    done
}

# The former one stays, so going back needs no installation.
drop_old_programs() {
    [ -n "$wanted" ] && [ "$wanted" != "$former_package" ] || return 0
    for each in "$packages"/*; do
        case ${each##*/} in "$wanted" | "$former_package") ;; *) rm -f "$each/complete" && rm -rf "$each" ;; esac
    done
}
