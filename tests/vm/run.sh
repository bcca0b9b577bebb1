#!/bin/sh
# Runs a command in the VM of target/vm, and serves as a Cargo runner: run.sh BINARY ARGUMENTS.
# The checkout is mounted read-only at its host path. VM_ACCEL=kvm is faster if the host supports KVM.
# VM_INIT=systemd boots systemd first.
set -eu
root=$(cd "$(dirname "$0")/../.." && pwd)
vm=$root/target/vm
job=$(mktemp -d)
trap 'rm -rf "$job"' EXIT
echo "$root" >"$job/root"
pwd >"$job/dir"
echo "rm /job/booting; modprobe loop" >"$job/command"
for word; do printf "'%s' " "$(printf %s "$word" | sed "s/'/'\\\\''/g")"; done >>"$job/command"
[ "${VM_INIT:-}" != systemd ] || touch "$job/systemd"
truncate -s 8G "$job/data"
# The timeouts of the tests do not cover a guest that hangs before it starts them.
touch "$job/booting"
timeout 300 sh -c 'while [ -e "$0" ]; do sleep 1; done' "$job/booting" || {
    echo "the VM did not boot within 300 s; the command has not run" >&2
    kill "$(cat "$job/pid")"
} &
qemu-system-"$(uname -m)" -accel "${VM_ACCEL:-tcg,thread=multi}" -smp 2 -m 2048 -nographic -no-reboot \
    -nodefaults -serial stdio -nic none -pidfile "$job/pid" \
    -kernel "$vm/kernel" -initrd "$vm/initrd" \
    -append "root=/dev/vda rw init=/init.sh console=ttyS0 quiet loglevel=3 panic=-1" \
    -drive "file=$vm/disk,format=raw,if=virtio,snapshot=on" -drive "file=$job/data,format=raw,if=virtio" \
    -virtfs "local,path=$job,mount_tag=job,security_model=none" \
    -virtfs "local,path=$root,mount_tag=work,security_model=none,readonly=on" </dev/null
[ -e "$job/code" ] || exit 1
exit "$(cat "$job/code")"
