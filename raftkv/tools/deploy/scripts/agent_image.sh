# shellcheck shell=sh disable=SC2154
# ---- the program under Compose ---------------------------------------------------------------------------------------
# compose.yaml names the image, so it changes with the settings.

report_program() {
    image=$(docker image inspect --format '{{.Id}}' "$wanted" 2>/dev/null) || fact unprepared
    [ "$(inspect node '{{.Image}}')" = "$image" ] || fact changes_program
    if is_running; then
        # This finds an edit on the machine. Compose 2.18 can tell.
        if ! has_saved_settings && compose --progress plain --dry-run up --detach node 2>&1 | grep -q Recreate; then
            fact outdated
        fi
    elif [ -z "$cluster" ]; then
        fact version "$(docker run --rm --pull never --network none "$wanted" --version 2>/dev/null | first_version)"
    fi
}

# An image brings its own Python.
why_broken() {
    :
}

# Not the tag, which one version after another may have.
wanted_build() {
    docker image inspect --format '{{.Id}}' "$wanted" 2>/dev/null | sed 's/.*://' | cut -c 1-12
}

do_prepare() {
    docker pull --quiet "$wanted" >/dev/null && return
    fail "$(full_disk /var/lib/docker || echo "push $wanted to its registry, or load it on this machine")"
}

remember_program() {
    former_image=$(inspect node '{{.Image}} {{.Config.Image}}') || former_image=
}

switch_program() {
    :
}

# The new image may have taken the former one's tag.
restore_program() {
    case $former_image in *@*) ;; *" $wanted") docker tag "${former_image% *}" "$wanted" ;; esac
}

drop_old_programs() {
    :
}
