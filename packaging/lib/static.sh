# shellcheck shell=bash disable=SC2154 # See common.sh.
# Compiles statically linked programs, for this machine or another.

# tool_for TRIPLE TOOL: prints the name of `cc` or `strip` for a target.
tool_for() {
    if [ "$1" = "$(host_triple)" ]; then echo "$2"; else echo "${1/-unknown/}-${2/#cc/gcc}"; fi
}

has_standard_library() { [ -d "$(rustc --print target-libdir --target "$1")" ]; }

# check_toolchain TRIPLE
check_toolchain() {
    local compiler
    needs cargo "install Rust"
    compiler=$(tool_for "$1" cc)
    needs "$compiler" "install a C compiler for $1, such as Debian's gcc-$(tr _ - <<< "${1/-unknown/}") with its recommended packages"
    has_standard_library "$1" || [ -d "$(rustc --print sysroot)/lib/rustlib/src/rust/library" ] ||
        refuse "Rust has no standard library for $1: run 'rustup target add $1', or install rust-src"
}

# static_cargo TRIPLE SUBCOMMAND [ARGUMENT…]
static_cargo() (
    local triple=$1 variable=${1//-/_} options=(--locked --target "$1") compiler
    check_toolchain "$triple"
    # With --target, these flags do not apply to build scripts or proc macros. The second keeps the packager's home
    # directory out of panic messages.
    export CARGO_ENCODED_RUSTFLAGS=-Ctarget-feature=+crt-static$'\x1f'--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=cargo
    if [ "$triple" != "$(host_triple)" ]; then
        compiler=$(tool_for "$triple" cc)
        export "CC_$variable=$compiler" "CARGO_TARGET_${variable^^}_LINKER=$compiler"
    fi
    if ! has_standard_library "$triple"; then
        export RUSTC_BOOTSTRAP=1
        options+=('-Zbuild-std=std,panic_abort')
    fi
    cargo "$2" "${options[@]}" "${@:3}"
)

# build_static TRIPLE DIRECTORY [SYSROOT]: puts kv-server and kvctl into DIRECTORY. They contain the C library in
# SYSROOT, or else that of the compiler.
build_static() {
    local triple=$1 directory=$2 sysroot=${3:-} resolver link program
    check_toolchain "$triple"
    # Cargo links again when an argument changes, but not when a file that it names does.
    resolver=$(realpath -m "$target/$triple/resolver-$(cksum < packaging/resolver.c | cut -d' ' -f1).o")
    mkdir -p "$target/$triple" "$directory"
    "$(tool_for "$triple" cc)" -O2 -fPIE -Wall -c -o "$resolver" packaging/resolver.c
    link=("$resolver")
    # A cross-compiler prefers its own C library to the one in --sysroot, but not to the one in -B.
    [ -z "$sysroot" ] || link+=("--sysroot=$sysroot" "-B$sysroot/usr/lib/${triple/-unknown/}")
    for program in kv-server kvctl; do
        static_cargo "$triple" rustc --profile "$profile" -p kv-server --bin "$program" -- "${link[@]/#/-Clink-arg=}"
        "$(tool_for "$triple" strip)" -o "$directory/$program.new" "$target/$triple/${profile/#dev/debug}/$program"
        mv "$directory/$program.new" "$directory/$program"
    done
}
