/* A static glibc would load the NSS modules listed in /etc/nsswitch.conf. They are built for the host's glibc
 * and crash any other version. Use only "files" and "dns", which are built in. */
#include <nss.h>

__attribute__((constructor)) static void use_built_in_lookups(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
}
