# shellcheck shell=bash disable=SC2154 # See common.sh.
# Makes the Debian package.

# Prints the name and address of whoever builds the package, since the project has no address of its own.
packager() {
    local name address found
    name=${DEBFULLNAME:-$(git config user.name 2> /dev/null || id -un)}
    address=${DEBEMAIL:-$(git config user.email 2> /dev/null || echo "$(id -un)@$(uname -n)")}
    found=${MAINTAINER:-$name <$address>}
    [[ $found != *[[:cntrl:]]* ]] || refuse "the packager's name and address must be on one line: set MAINTAINER='NAME <ADDRESS>'"
    echo "$found"
}

# make_deb ARCHITECTURE PROGRAMS LICENCES DIRECTORY: packages the stripped programs in the directory PROGRAMS, and prints
# the path of the package in DIRECTORY.
make_deb() (
    local architecture=$1 programs=$2 licences=$3 package=$4/kv-server_${version}_$1.deb
    local maintainer doc completions man needed depends=passwd
    maintainer=$(packager)
    root=$(mktemp -d)
    trap 'rm -rf "$root"' EXIT
    chmod 755 "$root"
    install -D -m 755 -t "$root/usr/bin" "$programs"/{kv-server,kvctl}
    # Outside PATH, because /usr/bin/etcd belongs to the package etcd-server.
    install -d "$root/usr/lib/kv-server"
    ln -s ../../bin/kv-server "$root/usr/lib/kv-server/etcd"
    install -D -m 644 -t "$root/lib/systemd/system" packaging/deb/*.service packaging/deb/*.timer
    install -D -m 644 -t "$root/etc/kv-server" packaging/deb/kv.toml
    doc=$root/usr/share/doc/kv-server
    install -D -m 644 -t "$doc" README.md CHANGELOG.md SECURITY.md
    cp -R --no-preserve=mode docs "$doc"
    # An upgrade keeps kv.toml, which may name this path.
    echo 'This page is now [Settings reference](docs/reference/settings.md).' > "$doc/settings-reference.md"
    install -D -m 644 -t "$doc/monitoring" packaging/monitoring/*
    install -D -m 644 -t "$doc/third-party" "$licences"/*
    {
        printf 'Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/\n'
        printf 'Comment: The programs contain other code, whose licences are in /usr/share/doc/kv-server/third-party.\n\n'
        printf 'Files: *\nCopyright: the authors of kv-server\nLicense: MIT or Apache-2.0\n'
        sed 's/^$/./; s/^/ /' LICENSE-MIT
    } > "$doc/copyright"
    printf 'kv-server (%s) stable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- %s  %s\n' \
        "$version" "$maintainer" "$(date -uR -d "@$SOURCE_DATE_EPOCH")" | gzip -9n > "$doc/changelog.gz"
    completions=$root/usr/share/bash-completion/completions
    man=$root/usr/share/man/man1
    mkdir -p "$completions" "$man"
    run_on "$architecture" "$root/usr/bin/kvctl" completions bash --man-pages "$man" > "$completions/kvctl"
    run_on "$architecture" "$root/usr/bin/kv-server" man-pages "$man"
    gzip -9n "$man"/*

    needed=$(readelf --version-info "$root/usr/bin/"* | sed -n 's/.*Name: GLIBC_\([0-9.]*\).*/\1/p' | sort -uV | tail -1)
    [ -z "$needed" ] || depends="libc6 (>= $needed), libgcc-s1, $depends"
    install -d "$root/DEBIAN"
    install -m 755 -t "$root/DEBIAN" packaging/deb/postinst packaging/deb/prerm
    echo /etc/kv-server/kv.toml > "$root/DEBIAN/conffiles"
    cat > "$root/DEBIAN/control" << END
Package: kv-server
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -sk --apparent-size --exclude=DEBIAN "$root" | cut -f1)
Depends: $depends
Recommends: ca-certificates, tzdata
Section: database
Priority: optional
Description: replicated key-value store
 Keeps configuration, locks and leader election for services on a few small
 machines, and survives the loss of a machine without losing a write.
END
    dpkg-deb --root-owner-group --build "$root" "$package" > /dev/null
    echo "$package"
)
