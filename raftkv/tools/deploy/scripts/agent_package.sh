# shellcheck shell=sh disable=SC2154
# ---- the program under systemd ---------------------------------------------------------------------------------------
# A running node imports lazily, so its environment never changes. Each package gets its own, and the programs in
# /opt/raftkv/bin become links to it.

links=/opt/raftkv/bin packages=/opt/raftkv/packages
programs="raftkv raftkv-etcd raftkv-node"

# Reports the Pythons and the environments, from which `raftkv apply` chooses the one that it wants.
do_inspect() {
    fact python_installer "$(python_installer)"
    set --
    if [ -n "$(linked_package)" ]; then
        set -- "$packages/$(linked_package)"
    elif program=$(readlink -e "$(node_program)"); then
        set -- "${program%/bin/*}"
    fi
    fact current "$@"
    for each in "$packages"/*/complete; do
        [ ! -e "$each" ] || set -- "$@" "${each%/*}"
    done
    set -- "$@" --
    find_pythons >"$work/pythons"
    while read -r each; do set -- "$@" "$each"; done <"$work/pythons"
    while read -r each; do
        "$each" -IB -c 'from __future__ import annotations' 2>/dev/null || continue
        inspection=$("$each" -IB "$here/inspect_python.py" "$@")
        fact inspection "$inspection"
        break
    done <"$work/pythons"
}

# Prints why the installed program does not run, or nothing. A timeout or a kill proves nothing.
why_broken() {
    program=$(readlink -e "$(node_program)") || return 0
    result=0
    timeout 60 "$program" --version >"$work/version" 2>&1 || result=$?
    case $result in
    0 | 124 | 125 | 137 | 143) ;;
    127) echo "its Python is missing or cannot start" ;;
    *) tail -n 1 "$work/version" | grep . || echo "exit status $result" ;;
    esac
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
    elif [ ! -e "$packages/$wanted/complete" ] && [ "$wanted" != "$(linked_package)" ]; then
        fact unprepared
    fi
    [ -z "$wanted" ] || [ "$wanted" = "$(linked_package)" ] || fact changes_program
    [ -n "$(running_variables)" ] || return 0
    [ "$(running_package)" = "$(linked_package)" ] || fact changes_program
    # This finds an edit on the machine.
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

# do_prepare PYTHON [OPTION OF PIP]
do_prepare() {
    new=$packages/$wanted python=$1
    shift
    [ ! -e "$new/complete" ] || return 0
    if ! make_environment "$@" >"$work/pip" 2>&1; then
        why=$(why_not_installed "$@")
        rm -rf "$new"
        tail -n 12 "$work/pip"
        fail "the package cannot be installed: $why"
    fi
    if ! { "$new/bin/raftkv-node" --version && "$new/bin/raftkv" --version; } >"$work/check" 2>&1; then
        rm -rf "$new"
        fail "the package does not run: $(tail -n 1 "$work/check")"
    fi
    sync -f "$new"
    touch "$new/complete"
    sync "$new"
}

# pip has one exit status for all failures, and venv hides the errors of the pip that it runs.
why_not_installed() {
    if full_disk "$packages" /opt "${TMPDIR:-/tmp}" "$work"; then
        :
    elif grep -qE 'Errno (28|122)' "$work/pip"; then
        echo "the disk of $packages or of ${TMPDIR:-/tmp} is full; free about 200 MB there"
    elif ! grep -qE 'No matching distribution|ResolutionImpossible' "$work/pip"; then
        echo "see the error above"
    elif [ $# = 0 ]; then
        echo "pip cannot download a dependency; a machine without a network needs a directory with all wheels"
    else
        echo "the directory lacks a wheel for $("$python" --version) on $(uname -m); add the one that pip names above"
    fi
}

# raftkv itself never comes from an index, which may have another build of this version.
make_environment() {
    set -- "$new/bin/pip" install --quiet --disable-pip-version-check --no-cache-dir --find-links "$here/wheels" "$@"
    "$python" -m venv --clear "$new" &&
        PIP_CONFIG_FILE=/dev/null "$@" --isolated --no-index --no-deps "raftkv==${wanted%-*}" &&
        "$@" "raftkv==${wanted%-*}"
}

remember_program() {
    mkdir "$work/programs"
    former_package=$(linked_package)
    # Going back to a program that does not run would keep the node down.
    [ -n "$wanted" ] && [ -z "$(why_broken)" ] || return 0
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
        [ -e "$work/programs/$each" ] || continue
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
