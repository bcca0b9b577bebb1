/* A static glibc would load the modules that /etc/nsswitch.conf names, which are made for the machine's own
 * glibc and crash another one. These two are built in. */
#include <nss.h>

__attribute__((constructor)) static void use_built_in_lookups(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
}
