/* Makes mimalloc allocate blocks above 3 MiB directly from the kernel and return them to it. In its arenas it would
 * zero or reuse them, which makes megabytes of unread memory resident, mainly sled's page tables.
 *
 * This is C because the call needs `unsafe` in Rust, and `cargo install --git` ignores .cargo/config.toml. */
#include <mimalloc.h>

/* With this priority the option is set before mimalloc starts and, with MIMALLOC_VERBOSE=1, prints its options. */
__attribute__((constructor(101))) static void limit_arena_objects(void) {
    mi_option_set_default(mi_option_arena_max_object_size, 3072 /* KiB */);
}
