# Runs in a container for `compose exec --user`. The arguments are USER[:GROUP] and the command.
wanted=$1 user=${1%%:*} uid= login= home=/
shift
fail() { echo "cannot run the command as $wanted: $1" >&2; exit 126; }
while IFS=: read -r name _ id gid _ directory _; do
    if [ "$user" = "$name" ] || [ "$user" = "$id" ]; then uid=$id login=$name home=$directory; break; fi
done 2>/dev/null </etc/passwd
[ -n "$uid" ] || case $user in
    root) uid=0 gid=0 ;;
    '' | *[!0-9]*) fail "there is no such user in /etc/passwd" ;;
    *) uid=$user gid=0 ;;
esac
group=$gid
case $wanted in *:?*) group=${wanted#*:} ;; esac
[ "$uid" = "$(id -u)" ] && { [ "$wanted" = "$user" ] || [ "$group" = "$(id -g)" ]; } && exec "$@"
[ "$(id -u)" = 0 ] || fail "the container does not run as root, and you have no access to nodes/proxy; use \`compose run --user\`"
export HOME="$home"
chroot --userspec="$uid:$group" --skip-chdir / true 2>/dev/null && exec chroot --userspec="$uid:$group" --skip-chdir / "$@"
[ -n "$login" ] && [ "$group" = "$gid" ] && command -v su >/dev/null && exec su -m -s /bin/sh -c 'exec "$@"' -- "$login" sh "$@"
fail "the image has neither chroot of GNU coreutils, nor su and that user in /etc/passwd"
