#!/usr/bin/env bash
# Builds a tarball and a Debian package of a node, with the service, the load generator, the playbooks, manual pages, completions and the manual.
#
#   scripts/package.sh [--binary FILE] [--out DIR] [--no-deb] [--quick]
#
#   --binary FILE   the node to pack, with loadgen beside it; it must run on this machine. Without it, cargo builds a release
#   --out DIR       where the files go (target/dist)
#   --no-deb        only the tarball, on a machine without dpkg-deb
#   --quick         hardly compress, for tests
#
# Prints the names of the files. DEBFULLNAME and DEBEMAIL name the package's maintainer; SOURCE_DATE_EPOCH makes the files reproducible.
# Exit codes: 0 done, 1 failed, 2 the command line.
set -euo pipefail
umask 022
top=$(dirname "$(realpath -- "$0")")/..
target=${CARGO_TARGET_DIR:-$top/target}

fail() {
    echo "package.sh: $2" >&2
    exit "$1"
}

binary="" out=$target/dist deb=1 level=9
while [ $# -gt 0 ]; do
    case $1 in
        --binary | --out)
            [ -n "${2:-}" ] || fail 2 "$1 wants a word after it"
            case $1 in --binary) binary=$2 ;; *) out=$2 ;; esac
            shift
            ;;
        --no-deb) deb="" ;;
        --quick) level=1 ;;
        --help | -h) sed -n '2,/^set -/ { s/^# \{0,1\}//; /^set -/d; p }' "$0"; exit 0 ;;
        *) fail 2 "$1 is not known; see --help" ;;
    esac
    shift
done
[ -z "$deb" ] || command -v dpkg-deb >/dev/null || fail 1 "there is no dpkg-deb; install dpkg, or say --no-deb"
if [ -z "$binary" ]; then
    cargo build --locked --release --manifest-path "$top/Cargo.toml" --package ringkv --bin ringkv --package loadgen --bin loadgen
    binary=$target/release/ringkv
fi
[ -f "$binary" ] || fail 1 "there is no file $binary"
binary=$(realpath -- "$binary")
said=$("$binary" --version) || fail 1 "$binary does not run on this machine"
[[ $said =~ ^ringkv\ ([0-9][0-9A-Za-z.+-]*)$ ]] || fail 1 "$binary is not ringkv: its --version says: $said"
version=${BASH_REMATCH[1]}

mkdir -p -- "$out"
out=$(realpath -- "$out")
stage=$(mktemp -d "${TMPDIR:-/tmp}/ringkv-package.XXXXXX")
trap 'rm -rf "$stage"' EXIT

# copy_manual DIR: in the layout of the source, so that its links work. Files of scripts/ are named: secrets may lie beside them.
copy_manual() {
    local file
    while IFS= read -r file; do
        install -D -m 0644 "$top/$file" "$1/$file"
    done < <(cd "$top" && find ./*.md LICENSE-* Dockerfile docs {client,fuzz}/README.md client/examples tests/ringkv_client*.py -type f &&
        find scripts/ansible/{ansible.cfg,roles,{add,check,clean,deploy,link,survey,prove,replace,restart,upgrade}.yml} \
            -type f ! -name '*.pyc')
    install -D -m 0644 -t "$1/scripts" "$top/scripts/alerts.yml"
    install -D -m 0644 -t "$1/scripts/deploy" "$top"/scripts/deploy/{compose.yaml,statefulset.yaml,haproxy.cfg,grafana.json}
}

# It runs where it is unpacked, and its scripts/install.sh installs it.
make_tarball() {
    local name
    name=ringkv-$version-linux-$(uname -m)
    local tree=$stage/$name
    "$top/scripts/install.sh" --binary "$binary" --root "$stage/installed" >/dev/null
    [ -e "$stage/installed/usr/local/bin/ringkv-loadgen" ] || echo "package.sh: there is no loadgen beside $binary, so none is packed" >&2
    copy_manual "$tree"
    mv "$stage"/installed/usr/local/{bin,share} "$tree"
    mv "$stage"/installed/usr/local/lib/ringkv/* "$tree/scripts"
    install -m 0755 -t "$tree/scripts" "$top/scripts/install.sh"
    install -D -m 0644 -t "$tree/scripts/systemd" "$top"/scripts/systemd/*
    tar -c -C "$stage" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@${SOURCE_DATE_EPOCH:-$(date +%s)}" "$name" |
        gzip -n -$level >"$stage/$name.tar.gz"
    mv "$stage/$name.tar.gz" "$out"
    echo "$out/$name.tar.gz"
}

make_deb() {
    # Debian sorts 1.0~rc1 before 1.0.
    local tree=$stage/deb deb_version=${version//-/\~} architecture glibc
    architecture=$(dpkg --print-architecture)
    "$top/scripts/install.sh" --binary "$binary" --root "$tree" --prefix /usr >/dev/null
    # The newest version of the C library that the programs name. A static program names none.
    glibc=$({ LC_ALL=C grep -haoE 'GLIBC_2\.[0-9]+' "$tree"/usr/bin/* || true; } | sort -V | tail -n 1)
    copy_manual "$tree/usr/share/doc/ringkv"
    {
        printf 'ringkv is under the MIT license, or at your option under /usr/share/common-licenses/Apache-2.0.\n\n'
        cat "$top/LICENSE-MIT"
    } >"$tree/usr/share/doc/ringkv/copyright"
    install -D -m 0755 -t "$tree/DEBIAN" "$top"/scripts/debian/{postinst,prerm,postrm}
    echo /etc/ringkv/node.toml >"$tree/DEBIAN/conffiles"
    (cd "$tree" && find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum) >"$tree/DEBIAN/md5sums"
    cat >"$tree/DEBIAN/control" <<END
Package: ringkv
Version: $deb_version
Architecture: $architecture
Maintainer: ${DEBFULLNAME:-ringkv maintainers} <${DEBEMAIL:-maintainers@ringkv.invalid}>
Installed-Size: $(du -sk --apparent-size "$tree/usr" | cut -f1)
Depends: ${glibc:+libc6 (>= ${glibc#GLIBC_}), libgcc-s1, }passwd
Section: database
Priority: optional
Description: replicated key-value store that speaks Redis
 ringkv keeps the data types of Redis on disk, copies them to three nodes,
 and fails over without losing an acknowledged write.
END
    local name=ringkv_${deb_version}_$architecture.deb
    dpkg-deb --root-owner-group -Zgzip -z$level --build "$tree" "$stage/$name" >/dev/null
    mv "$stage/$name" "$out"
    echo "$out/$name"
}

make_tarball
[ -z "$deb" ] || make_deb
