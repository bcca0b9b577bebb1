/* Linked into the static binaries, and run before `main`. */
#include <nss.h>
#include <sys/random.h>

/* A static glibc would load the NSS modules listed in /etc/nsswitch.conf. They are built for the host's glibc
 * and crash any other version. Use only "files" and "dns", which are built in. */
__attribute__((constructor)) static void use_built_in_lookups(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
}

/* Without dlsym, the crate getrandom polls /dev/random until the kernel's generator is seeded. On a machine without a
 * source of entropy, that can last indefinitely. The system call makes the kernel seed it from timing jitter. */
__attribute__((constructor)) static void seed_kernel_generator(void) {
    char byte;
    (void)!getrandom(&byte, 1, 0);
}
