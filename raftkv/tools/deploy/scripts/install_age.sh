# shellcheck shell=sh disable=SC2154
# ---- compares the certificates of this folder with the installed ones ------------------------------------------------

# blocks FILE...: each certificate or revocation list as one line of base64. A missing file has none.
blocks() {
    for pem; do
        [ ! -f "$pem" ] || awk '/-----END/ { print text } /-----/ { text = ""; next }
            { gsub(/[ \t\r]/, ""); text = text $0 }' <"$pem"
    done
}

# facts KIND FILE...: prints for each block its "issuer", "begin" or "end", or each "revoked" issuer and serial number.
# A machine may have neither Python nor openssl, so this walks through the DER values (RFC 5280, 4.1 and 5.1): the
# strings before the first time name the issuer, and an integer just before a later time is a revoked serial number.
facts() (
    kind=$1
    shift
    blocks "$@" | while read -r block; do
        echo "$block" | base64 -d 2>/dev/null | od -An -v -tu1 | awk '{ for (i = 1; i <= NF; i++) byte[n++] = $i + 0 }
        END {
            for (at = 0; at < n;) {
                tag = byte[at++]; size = byte[at++]
                if (size > 127) { more = size - 128; for (size = 0; more-- > 0;) size = size * 256 + byte[at++] }
                if (int(tag / 32) % 2) continue
                is_time = tag == 23 || tag == 24
                for (value = ""; size-- > 0 && at < n;) value = value sprintf(is_time ? "%c" : "%02x", byte[at++])
                if (!times && (tag == 12 || tag == 19)) issuer = issuer value
                if (tag == 23) value = (value < "50" ? "20" : "19") value
                if (is_time && serial != "") print "revoked", issuer ":" serial
                else if (is_time) print (times++ ? "end" : "begin"), substr(value, 1, 14)
                serial = tag == 2 ? value : ""
            }
            print "issuer", issuer ":"
        }'
    done | sed -n "s/^$kind //p"
)

# latest KIND FILE: a time as YYYYMMDDhhmmss; 0 if there is none.
latest() {
    { echo 0 && facts "$1" "$2"; } | sort -n | tail -n 1
}

# without LINES: copies those lines of its input that begin with none of these.
without() {
    { echo "$1" && echo - && cat; } | awk -F : '$0 == "-" { is_input = 1; next }
        !is_input { known[$0]; next } !($0 in known || ($1 ":") in known)'
}

# is_same_member FOLDER: either of the two may have missed the steps by which a CA is replaced.
is_same_member() {
    [ "$(setting ID "$here")" = "$(setting ID "$1")" ] &&
        blocks "$1/peer-ca.pem" "$1/dropped-cas.pem" | grep -qxF "$(blocks "$here/peer-ca.pem" "$here/dropped-cas.pem")"
}

check_not_expired() {
    now=$(date -u +%Y%m%d%H%M%S)
    for file in $certificates; do
        end=$(latest end "$here/$file")
        [ "$end" != 0 ] || fail "$here/$file has no certificate; repeat raftkv setup, and copy the whole folder"
        [ "$end" -ge "$now" ] || [ "$(latest end "$target/$file")" -lt "$now" ] ||
            fail "$here/$file has expired, and the installed one has not; use the latest copy of the cluster's folder"
    done
}

fail_as_older() {
    fail "this folder is older than the installed one: $1. Use the latest copy of the cluster's folder;" \
        "if this is it, as after a wrong clock, add --force"
}

check_not_older() {
    if blocks "$target/dropped-cas.pem" | grep -qxF "$(blocks "$here/ca.pem" "$here/peer-ca.pem")"; then
        fail_as_older "it trusts a CA that has been dropped"
    fi
    for file in crl.pem peer-crl.pem; do
        covered=$(facts revoked "$here/$file" && facts issuer "$here/dropped-cas.pem")
        [ -z "$(facts revoked "$target/$file" | without "$covered")" ] ||
            fail_as_older "it lacks a revocation of $target/$file (give a list of your own another name)"
    done
    for file in $certificates; do
        [ "$(latest begin "$here/$file")" -ge "$(latest begin "$target/$file")" ] ||
            fail_as_older "its $file was issued earlier"
    done
}
