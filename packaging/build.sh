#!/bin/sh
# Writes the .deb, .rpm, .tar.gz and SHA256SUMS to DIRECTORY. BINDIR holds the binaries that static.sh built for TARGET.
set -eu
umask 022
usage='usage: build.sh DIRECTORY BINDIR TARGET'
mkdir -p "${1:?$usage}"
out=$(realpath "$1")
binaries=$(realpath "${2:?$usage}")
target=${3:?$usage}
machine=${target%%-*}
case $machine in
x86_64) architecture=amd64 ;;
aarch64) architecture=arm64 ;;
*) echo "failed to package $target: only x86-64 and arm64 are supported" >&2 && exit 1 ;;
esac
# The binaries print their own completion scripts and manual pages.
[ "$machine" = "$(uname -m)" ] && emulator= || emulator=qemu-$machine
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
share=$root/usr/share
summary='Kubernetes-compatible orchestrator in one binary'

for program in rkube rkubectl; do
    install -D "$binaries/$program" "$root/usr/bin/$program"
    for script in bash:bash-completion/completions/$program zsh:zsh/vendor-completions/_$program \
        fish:fish/vendor_completions.d/$program.fish; do
        $emulator "$root/usr/bin/$program" completion "${script%:*}" >"$work/script"
        install -D -m 644 "$work/script" "$share/${script#*:}"
    done
done
version=$($emulator "$root/usr/bin/rkube" --version | cut -d' ' -f2)
# A tilde makes both package managers sort 0.4.0~dev before 0.4.0.
package_version=$(echo "$version" | tr - '~')
mkdir -p "$share/man/man1"
$emulator "$root/usr/bin/rkube" man-pages "$share/man/man1"
# Keep the repository's layout, so that relative links between the pages work.
install -D -m 644 -t "$share/doc/rkube" LICENSE CHANGELOG.md SECURITY.md
install -D -m 644 -t "$share/doc/rkube/docs" docs/*.md docs/*.json
install -D -m 644 -t "$share/doc/rkube/docs/reference" docs/reference/*.md
packaging/licenses.sh "$target" >"$share/doc/rkube/LICENSES-OF-OTHERS"
gzip -9n "$share"/man/man1/* "$share/doc/rkube/LICENSES-OF-OTHERS"
rm -f "$out"/rkube[-_]*

name=rkube-$version-linux-$machine
tar --create --gzip --file "$out/$name.tar.gz" --owner=0 --group=0 -C "$root" --transform "s/^usr/$name/" usr

# Removing the package also uninstalls a service that runs its binary. The data is kept.
uninstall='if grep -qs "^ExecStart=/usr/bin/rkube " /etc/systemd/system/rkube.service; then /usr/bin/rkube uninstall; fi'

# RHEL 10 has neither runc nor the CNI plugins, so they may come from elsewhere; `rkube install` checks for both.
cat >"$work/rkube.spec" <<END
Name: rkube
Version: $package_version
Release: 1
Summary: $summary
License: Apache-2.0
Requires: containerd nftables iproute
Recommends: runc containernetworking-plugins crun iptables e2fsprogs btrfs-progs restic tar wireguard-tools
AutoReqProv: no
%define _build_id_links none
%define __os_install_post %{nil}
%description
$summary.
%install
cp -a $root/usr %{buildroot}
mv %{buildroot}/usr/share/zsh/vendor-completions %{buildroot}/usr/share/zsh/site-functions
%preun
if [ "\$1" = 0 ]; then $uninstall; fi
%files
/usr/bin/*
/usr/share/doc/rkube
/usr/share/man/man1/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
END
rpmbuild --quiet -bb --target "$machine-linux" --define "_topdir $work/rpm" --define "_dbpath $work/rpm/db" "$work/rkube.spec"
mv "$work"/rpm/RPMS/*/*.rpm "$out"

mkdir "$root/DEBIAN"
# Ubuntu's needrestart would restart the service when the package is installed, perhaps on all members at once.
needrestart=/etc/needrestart/conf.d/rkube.conf
mkdir -p "$root${needrestart%/*}"
printf '%s\n' '# `rkube upgrade` restarts this service, on one machine at a time.' \
    '$nrconf{override_rc}{qr(^rkube\.service$)} = 0;' >"$root$needrestart"
echo $needrestart >"$root/DEBIAN/conffiles"
cat >"$root/DEBIAN/control" <<END
Package: rkube
Version: $package_version
Architecture: $architecture
Maintainer: The rkube project
Installed-Size: $(du -sk "$root/usr" | cut -f1)
Depends: containerd | containerd.io, runc | containerd.io, containernetworking-plugins, nftables, iproute2
Recommends: crun, iptables, e2fsprogs, btrfs-progs, restic, wireguard-tools, ca-certificates, apparmor
Suggests: bash-completion
Section: admin
Priority: optional
Description: $summary
END
printf '#!/bin/sh\nif [ "$1" = remove ]; then %s; fi\n' "$uninstall" >"$root/DEBIAN/prerm"
chmod 755 "$root/DEBIAN/prerm"
dpkg-deb --build --root-owner-group -Zgzip "$root" "$out" >/dev/null

cd "$out"
sha256sum rkube[-_]* | tee SHA256SUMS
