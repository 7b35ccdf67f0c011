# The root shell that a rollout runs on each machine. It reads one request per line, in base64, and
# ends each reply with a line that has $boundary, the exit status and the standard error.
#
# Requests call the functions below. Secrets are arguments only to functions and builtins, so they
# never appear in a command line.

cd / || exit
umask 077
export LC_ALL=C PATH="$PATH:/usr/local/bin:/usr/bin:/usr/sbin:/opt/bin"
exec 9>>/run/ringrift-p2p-rollout.lock

decode() { printf %s "$1" | base64 -d; }

fail() {
    echo "$1" >&2
    exit 1
}

# The lock belongs to this shell's descriptor, so it ends with the session. That of an interrupted
# rollout needs a moment to notice.
lock() {
    command -v flock >/dev/null || fail "flock is not installed"
    for _ in 1 2 3; do
        if flock -n 9; then return; fi
        sleep 1
    done
    fail "another rollout is running there. Wait until it has finished."
}

# record COMMAND: the last field makes `journalctl -u ringrift-p2p` show the line.
record() {
    line="admin command command=\"$1\" user=\"${SUDO_USER:-root}\""
    printf '%s\n' "MESSAGE=$line" PRIORITY=6 SYSLOG_IDENTIFIER=ringrift-p2p OBJECT_SYSTEMD_UNIT=ringrift-p2p.service |
        logger --journald || logger -t ringrift-p2p "$line" || true
}

restart() {
    since=$(date +%s)
    systemctl restart ringrift-p2p && return
    journalctl -u ringrift-p2p --since "@$since" -o cat | grep '^error' | tail -n 1 >&2
    exit 1
}

read_file() { [ ! -e "$1" ] || base64 <"$1"; }

seconds_since_change() { [ ! -e "$1" ] || echo $(($(date +%s) - $(stat -L -c %Z "$1"))); }

# permissions_of PATH: prints the mode, the owner and the ACL, as three words.
permissions_of() {
    stat -L -c '%a %u:%g' "$1" || return
    if command -v setfacl >/dev/null; then getfacl -cnpE "$1" | xargs | tr ' ' ,; fi
}

# Each of these sets the owner and the permissions of the file that is being written.
access_as() {
    # shellcheck disable=SC2086
    set -- $1
    chown "$2" /proc/self/fd/8
    if [ -n "$3" ]; then setfacl --set="$3" /proc/self/fd/8; fi
    chmod "$1" /proc/self/fd/8
}
access_like() {
    permissions=$(permissions_of "$1")
    access_as "$permissions"
}
access_for_user_of() {
    owner=$(process_ids "$1" Uid):$(process_ids "$1" Gid)
    [ "$owner" != : ] || fail "its node has exited"
    chown "$owner" /proc/self/fd/8
    chmod 600 /proc/self/fd/8
}

# process_ids PID FIELD: prints the first ID in a line of the process's status.
process_ids() { sed -n "s/^$2:[[:space:]]*\([0-9]*\).*/\1/p" "/proc/$1/status"; }

# write_file PATH CONTENTS ACCESS_FUNCTION ARGUMENT
write_file() {
    (umask 022 && mkdir -p "${1%/*}/")
    path=$(readlink -f "$1")
    temporary=${path%/*}/.${path##*/}.rollout
    rm -f "$temporary"

    # The directory may belong to the node's user, who could replace the temporary file with a link.
    set -C
    exec 8>"$temporary"
    trap 'rm -f "$temporary"' EXIT
    decode "$2" >&8
    "$3" "$4"
    sync /proc/self/fd/8

    mv -fT "$temporary" "$path"
    sync "${path%/*}/"
}

check_writable() {
    path=$(readlink -f "$1") || return 0
    [ -w "${path%/*}/" ] || fail "${path%/*}/ is read-only"
    case $(ls -ld "$path" 2>/dev/null) in
        ??????????+*) command -v setfacl >/dev/null || fail "$path has an ACL. To keep it, install setfacl." ;;
    esac
}

# check_config PATH CONTENTS: the candidate gets the same name and neighbors as the installed file.
check_config() {
    directory=${1%/*}/.rollout
    rm -rf "$directory"
    mkdir -m 755 "$directory"
    trap 'rm -rf "$directory"' EXIT
    ln -s ../node.json ../member.json "$directory"
    (write_file "$directory/${1##*/}" "$2" access_like "$1")
    ringrift-p2p check --config "$directory/${1##*/}"
}

# check_url SECONDS URL: the URL may contain a password.
check_url() {
    command -v curl >/dev/null || fail "curl, which runs the check, is not installed"
    printf 'url = %s\n' "$2" | curl -qfsSg --noproxy '*' --max-time "$1" -o /dev/null --config -
}

# check_command SECONDS NODE PID COMMAND...: runs the command with the node's user, mounts and
# environment.
check_command() {
    _seconds=$1 _node=$2 _pid=$3
    shift 3
    _groups=$(sed -n 's/^Groups:[[:space:]]*//p' "/proc/$_pid/status" | xargs | tr ' ' ,)
    _gid=$(process_ids "$_pid" Gid)
    set -- "$(command -v timeout)" "$_seconds" \
        "$(command -v nsenter)" --target "$_pid" --mount --wd \
        "$(command -v setpriv)" --reuid "$(process_ids "$_pid" Uid)" --regid "$_gid" --groups "${_groups:-$_gid}" \
        sh -c 'eval "$(cat)"; exec "$@" </dev/null' sh "$@"

    # A process that the check leaves behind must hold neither our output nor the lock.
    _errors=$(mktemp)
    trap 'rm -f "$_errors"' EXIT
    node_variables "$_pid" "$_node" | env -i "$@" >/dev/null 2>"$_errors" 3>&- 9>&- && return
    fail "it exits with status $?. $(tail -n 1 "$_errors")"
}

# node_variables PID NODE: prints shell code that exports the variables of the node's programs. It
# runs only once the check has given up root.
node_variables() {
    tr '\n\0' ' \n' <"/proc/$1/environ" |
        grep -E '^[A-Za-z_][A-Za-z0-9_]*=' |
        grep -vE '^(RINGRIFT_CLUSTER_AUTH_TOKEN|NOTIFY_SOCKET|WATCHDOG_)' |
        sed "s/'/'\\\\''/g; s/=/='/; s/^/export /; s/\$/'/"
    echo "export RINGRIFT_NODE_ID=$2"
}

reply() {
    printf '\n%s %s %s\n' "$boundary" "$1" "$(printf %s "$2" | base64 | tr -d '\n')"
}

# The client sends an empty line every few seconds. If it vanishes without closing the connection, the
# timeout ends the session, and with it the lock. A line that is cut short is never executed.
serve() {
    reply 0 ''
    while request=$(timeout 60 sh -c 'IFS= read -r line && printf %s "$line"'); do
        [ -n "$request" ] || continue
        {
            error=$( (set -e; eval "$(decode "$request")") 2>&1 >&3 </dev/null)
            status=$?
        } 3>&1
        reply "$status" "$error"
    done
    exit
}

serve
