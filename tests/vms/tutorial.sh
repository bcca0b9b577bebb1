# Runs the tutorial's second part from this namespace, which is the laptop, and then the other `cluster` commands.
# Sourced by run.sh. The machines have no rkube yet.

cd "$work"
# The packages of the next version have the same code, and name another commit.
cp -r "$static" binaries
LC_ALL=C sed -i "s/$("$static/rkube" --version | grep -Eo '[0-9a-f]{12}')/abcabcabcabc/g" binaries/rkube
"$root/packaging/build.sh" next binaries "$(uname -m)-unknown-linux-gnu"
# This changes HOME, in which the packaging finds its Rust toolchain.
. "$root/tests/vms/laptop.sh"

# a admits root. b needs sudo with a password, and greets on stdout. c is behind a jump host.
for machine in a b c; do use_laptop $machine; done
on b "useradd -mG sudo -s /bin/bash ann && echo 'ann:open sesame' | chpasswd && cp -r .ssh ~ann && chown -R ann ~ann &&
    echo 'printf Welcome' >~ann/.bashrc"
printf '%s\n' 'Host b' 'User ann' 'Host c' 'ProxyJump a' 'Host *' | cat - ssh >ssh_config
rkubectl config set-context other --cluster other

# rejects PATTERN ARGUMENT...
rejects() {
    ! rkubectl "${@:2}" </dev/null >said 2>&1 && grep -Ee "$1" said || { cat said; echo "expected a failure with $1"; return 1; }
}
is_untouched() { for machine in a b c; do on $machine '! ls -d /usr/bin/rkube /var/lib/rkube /var/lib/rkube-setup 2>/dev/null | grep .'; done; }
has_message() { jq -r 'select(.path == "/alerts") | .body' "$work/requests" | grep -E "$1"; }

log "a failed check on one machine changes none"
rejects 'b: sudo needs a password' cluster create a b c
RKUBE_SUDO_PASSWORD=wrong rejects 'b: .*(Sorry|incorrect)' cluster create a b c
export RKUBE_SUDO_PASSWORD='open sesame'
rejects 'not unique' cluster create a b root@a
rejects 'already has an entry other' cluster create a b c --name other
rejects 'unexpected argument' cluster create a b c -- --pod-netwrok vxlan
on c 'mkdir /var/lib/rkube && mount -o ro -t tmpfs none /var/lib/rkube'
rejects 'c: .*cannot run on this machine' cluster create a b c
on c 'umount /var/lib/rkube && rmdir /var/lib/rkube'
is_untouched

log "create is interrupted while the second member starts"
rkubectl cluster create a b c >created &
within 600 grep 'b: starting' created
kill -KILL $! || true

cd checkout
run_on_laptop tutorial '1,/^## Switch off/'
rkubectl config get-contexts other
project=counter
within 200 has_copy_after "$(now_ms)"

victim=$(standby_status .primary)
survivor=$(tr abc bca <<<"$victim")
log "$victim loses power"
power_off "$victim"
failure=$SECONDS
run_on_laptop tutorial '/^## Switch off/,$'
grep 'Hello, visitor 2' "$work/printed"
echo "the site responds $((SECONDS - failure)) s after the failure"
within 300 has_message "^error: node/$victim: its agent has stopped reporting"
echo "the notification arrives $((SECONDS - failure)) s after the failure"
cd "$work"
rejects 'needs a healthy cluster' cluster upgrade
power_on "$victim"
within 600 has_message "^resolved: node/$victim"
[ "$(has_message "^error: node/$victim" | wc -l)" = 1 ]

log "a repeated command changes nothing, and an upgrade keeps the containers"
rkubectl cluster create a b c | tee said
[ "$(grep -c 'already in the cluster' said)" = 3 ]
running() { rkubectl get pods -n counter -o jsonpath='{..containerStatuses[*].containerID}'; }
before=$(running)
rkubectl cluster upgrade --package next | tee said
[ "$(grep -c 'runs .*+abcabcabcabc' said) $(grep -c restarting said)" = '3 3' ]
rkubectl cluster upgrade --package next | tee said
[ "$(grep -c restarting said)" = 0 ]
[ "$(running)" = "$before" ]
rkubectl cluster kubeconfig b

log "a is removed with its volumes, and returns as an agent from the tarball"
printf '%s\n' 'Host b' 'User ann' 'Host *' | cat - ssh >ssh_config
rkubectl cordon b c
echo 'services: {keep: {image: busybox, entrypoint: sleep 9999, init: true, restart: always, volumes: [data:/data]}}
volumes: {data: {}}' >compose.yaml
rkubectl compose -p keep up -d
rkubectl compose -p keep exec -T keep sh -c 'echo precious >/data/file'
rkubectl uncordon b c
within 120 rkubectl volume discard-diverged -n counter data --yes
within 60 eval '[ "$(standby_status ".diverged | length")" = 0 ]'
rejects 'the volume keep/data' cluster remove a --yes
rejects 'confirm with --yes' cluster remove a --move-volumes
rejects 'remove it without --lost' cluster remove a --lost --yes
rkubectl cluster remove a --move-volumes --yes
on a '! ls -d /usr/bin/rkube /var/lib/rkube 2>/dev/null | grep .'
within 120 eval 'rkubectl compose -p keep exec -T keep cat /data/file | grep precious'
rejects 'the cluster runs .*abcabcabcabc' cluster add a --agent
rkubectl cluster add "a=$(address a)" --agent --package next/*.tar.gz
rkubectl cluster upgrade --package next --force | tee said
[ "$(grep -c restarting said)" = 3 ]
on a "grep '^registry-mirror: .*$laptop' /etc/rkube/config.yaml"
rkubectl cluster backup http://$laptop:9000/bucket/site --passphrase-file ~/passphrase

log "a is lost"
power_off a
within 120 eval 'rkubectl get node a | grep NotReady'
rkubectl cluster remove a --lost --yes
[ "$(rkubectl get nodes -o name | xargs)" = 'node/b node/c' ]
survivor=b
within 120 curl -f https://shop.example.com/
