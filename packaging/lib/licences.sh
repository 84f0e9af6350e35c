# shellcheck shell=bash disable=SC2154 # See common.sh.
# Collects the licences and notices of the third-party code in the programs.

heading() { printf '\n%s\n%s\n%s\n' "$(printf '=%.0s' {1..80})" "$1" "$(printf '=%.0s' {1..80})"; }

# notices_in DIRECTORY: prints every licence file below DIRECTORY, which includes those of bundled code, such as zstd
# and mimalloc. Fails if there is none.
notices_in() {
    local file found
    mapfile -t found < <(
        cd "$1" && find . -type f -regextype posix-extended -iregex '.*/((un)?licen[cs]e|copying|copyright|notice|patents)[^/]*' \
            ! -name '*.rs' ! -name '*.go' ! -path '*/testdata/*' -printf '%P\n' | LC_ALL=C sort
    )
    for file in "${found[@]}"; do
        printf '\n--- %s\n\n' "$file"
        cat "$1/$file"
    done
    ((${#found[@]} > 0))
}

# crate_licences TRIPLE…: prints the licences of the crates in kv-server and kvctl.
crate_licences() {
    local triple manifest name release licence metadata crates=''
    local -A manifests
    metadata=$(cargo metadata --locked --format-version 1 "${@/#/--filter-platform=}")
    while read -r manifest; do
        manifests[$(awk -F'"' '/^name = / && !name { name = $2 } /^version = / { print name " v" $2; exit }' "$manifest") ]=$manifest
    done < <(grep -o '"manifest_path":"[^"]*"' <<< "$metadata" | cut -d'"' -f4)
    for triple in "$@"; do
        crates+=$(cargo tree --locked --target "$triple" -p kv-server --edges normal,no-proc-macro --prefix none --format '{p} {l}')$'\n'
    done
    echo "kv-server and kvctl contain these Rust crates, and the C and assembly code that some of them bundle."
    echo "Where a crate offers a choice of licences, it is used under a permissive one. zstd is used under its BSD licence."
    while read -r name release licence; do
        manifest=${manifests[$name $release ]}
        heading "$name $release: $licence"
        notices_in "$(dirname "$manifest")" && continue
        [[ $licence =~ MIT|Apache-2\.0 ]] || refuse "the crate $name has no licence file, and packaging/lib/licences.sh has no text for '$licence'"
        printf '\nThis crate has no licence file; the standard texts are at the end.\n'
        awk '/^authors = /, /\]$/' "$manifest"
    # Our own crates are followed by their path.
    done < <(sed '/^$/d; / (\//d; s/ (\*)$//' <<< "$crates" | LC_ALL=C sort -u)
    heading "The MIT licence"
    sed -n '/^Permission/,$p' LICENSE-MIT
    heading "The Apache License 2.0"
    cat LICENSE-APACHE
}

# go_licences: prints the licences of the code in etcdctl and etcdutl.
go_licences() {
    local modules module release directory goroot
    modules=$(CGO_ENABLED=0 GOOS=linux go -C packaging/etcd-tools list -deps -f '{{with .Module}}{{.Path}} {{.Version}} {{.Dir}}{{end}}' tool)
    goroot=$(go -C packaging/etcd-tools env GOROOT)
    echo "etcdctl and etcdutl are programs of the etcd project, built from these Go modules without changes."
    while read -r module release directory; do
        heading "$module $release"
        notices_in "$directory" || refuse "the Go module $module has no licence file in $directory"
    done < <(LC_ALL=C sort -u <<< "$modules" | sed '/^$/d')
    heading "The Go standard library"
    # Debian's Go has no LICENSE in GOROOT, but the vendored modules have the same.
    cat "$goroot/LICENSE" 2> /dev/null || cat "$goroot/src/vendor/golang.org/x/net/LICENSE"
}

# glibc_licence DEBIAN_INPUTS
glibc_licence() {
    cat << END
kv-server and kvctl are statically linked with the GNU C Library, version $glibc from Debian. It is covered by the
GNU Lesser General Public License, version 2.1 or later, which follows the copyright notices below.

Its source is kv-server-$version-glibc-source.tar.gz, and that of the programs is kv-server-$version-source.tar.gz. Both
are distributed with this release. You may modify the programs, and link them with another version of the library:
packaging/container in their source builds them with the C library of your compiler.

END
    cat "$1/glibc-source/usr/share/doc/glibc-source/copyright" /usr/share/common-licenses/LGPL-2.1
}
