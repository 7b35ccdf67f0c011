#!/bin/sh
# Installs ringrift-p2p from the output of dist/build: sh install.sh URL_OR_DIRECTORY
#
# On Debian and Ubuntu it installs the package, if there is one. Elsewhere it installs the binaries, the systemd units
# and the service user. It does not start a node.
#
# Everything happens in functions that the last line calls, so a truncated download does nothing.

refuse() {
    echo "error: $1. Nothing was changed." >&2
    exit 1
}

# Copies or downloads a file from the source into the current directory.
copy() {
    case $source in
        http://* | https://*)
            if command -v curl >/dev/null; then
                curl -fsSL -o "$1" "$source/$1"
            else
                wget -q -O "$1" "$source/$1"
            fi
            ;;
        *) cp "$source/$1" "$1" ;;
    esac || refuse "cannot fetch $source/$1"
}

# Like copy, but also verifies the checksum.
copy_checked() {
    copy "$1"
    grep "  $1\$" SHA256SUMS | sha256sum -c - >/dev/null 2>&1 ||
        refuse "$1 does not match SHA256SUMS: it is damaged or from another version"
}

# Fetches the template unit $1@.service. It is published under another name, because GitHub may rename assets that
# contain `@`.
copy_template() {
    copy_checked "$1.service.template"
    mv "$1.service.template" "$1@.service"
}

# The package restarts a running node itself.
install_package() {
    copy_checked "$package"
    # The _apt user must be able to read the package.
    chmod 755 .
    DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends --reinstall --allow-downgrades \
        "./$package" </dev/null
}

# Creates the service's environment file, so that a token added later is private.
create_environment_file() {
    file=/etc/default/ringrift-p2p
    [ -e $file ] || [ -L $file ] || { mkdir -p /etc/default && (umask 077 && : >$file); }
}

install_files() {
    command -v systemd-sysusers >/dev/null ||
        refuse "systemd was not found; copy ringrift-p2p-$architecture to /usr/bin/ringrift-p2p manually"
    for file in "ringrift-p2p-$architecture" "ringrift-address-$architecture" \
        ringrift-p2p.service ringrift-p2p.sysusers; do
        copy_checked "$file"
    done
    copy_template ringrift-address
    copy_template ringrift-lock
    install -D -m 644 ringrift-p2p.sysusers /usr/lib/sysusers.d/ringrift-p2p.conf &&
        systemd-sysusers ringrift-p2p.conf &&
        create_environment_file &&
        install -D -m 644 -t /etc/systemd/system ringrift-p2p.service ringrift-address@.service \
            ringrift-lock@.service &&
        install -m 755 "ringrift-address-$architecture" /usr/bin/ringrift-address &&
        install -m 755 "ringrift-p2p-$architecture" /usr/bin/ringrift-p2p &&
        if [ -d /run/systemd/system ]; then systemctl daemon-reload && systemctl try-restart 'ringrift-address@*' ringrift-p2p; fi
}

main() {
    [ $# = 1 ] || refuse "missing source; usage: sh install.sh URL_OR_DIRECTORY"
    case $(uname -sm) in
        "Linux x86_64") architecture=amd64 ;;
        "Linux aarch64") architecture=arm64 ;;
        *) refuse "unsupported platform $(uname -sm): Linux on x86_64 or aarch64 is required" ;;
    esac
    [ "$(id -u)" = 0 ] || refuse "installation requires root: run the command with sudo"
    source=${1%/}
    [ ! -d "$source" ] || source=$(cd "$source" && pwd)
    directory=$(mktemp -d) || refuse "cannot create a temporary directory"
    trap 'rm -rf "$directory"' EXIT
    trap 'exit 1' HUP INT TERM
    cd "$directory" || exit
    copy SHA256SUMS
    package=$(sed -n "s/^.*  \(.*_$architecture\.deb\)\$/\1/p" SHA256SUMS)
    if [ -e /etc/debian_version ] && [ -n "$package" ]; then install_package; else install_files; fi || {
        echo "error: the installation is incomplete. Fix the error above and try again." >&2
        exit 1
    }
    if systemctl is-active --quiet ringrift-p2p 2>/dev/null; then
        echo "$(ringrift-p2p --version) is installed and the node is running. Check it with: ringrift-p2p status"
        return
    fi
    cat <<END
$(ringrift-p2p --version) is installed but not started. Next steps:
  1. Write /etc/ringrift/distributed_hosts.yaml, identically on every machine.
  2. ringrift-p2p check
  3. systemctl enable --now ringrift-p2p
END
}

main "$@"
