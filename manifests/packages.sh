#!/bin/sh
# Installs missing dependencies. Each argument is a command or a file, and the package that provides it,
# such as nft:nftables. A command or file provided by another package, such as Docker's, is accepted.
# No package is ever removed.
set -eu
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
missing=
for need; do
    case $need in
    /*) [ -e "${need%:*}" ] ;;
    *) command -v "${need%:*}" >/dev/null ;;
    esac || missing="$missing ${need##*:}"
done
[ -n "$missing" ] || exit 0
missing=$(printf '%s\n' $missing | sort -u)
if [ "$(id -u)" != 0 ]; then
    echo "packages are missing; as root, run: apt-get install --no-install-recommends --no-remove" $missing >&2
    exit 1
fi
echo "installing:" $missing
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -qq --yes --no-install-recommends --no-remove $missing && exit
for package in $missing; do
    clash=$(apt-get install --simulate --no-install-recommends "$package" | sed -n 's/^Remv \([^ ]*\).*/\1/p')
    [ -z "$clash" ] || echo "$package would replace" $clash >&2
done
echo "nothing was installed; you can also install the missing commands manually, in any directory in PATH" >&2
exit 1
