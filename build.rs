//! Links `src/allocator.c` into the `rkube` binary.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=src/allocator.c");
    if env::var("CARGO_CFG_TARGET_OS").as_deref() != Ok("linux") {
        return;
    }
    let headers = env::var_os("DEP_MIMALLOC_INCLUDE_DIR").expect("libmimalloc-sys exports it");
    // The linker would drop the constructor from a static library, because nothing refers to it.
    for object in cc::Build::new().include(headers).file("src/allocator.c").compile_intermediates()
    {
        println!("cargo::rustc-link-arg-bin=rkube={}", object.display());
    }
}
