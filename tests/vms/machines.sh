# Helpers for three VMs, a, b and c, on a bridge in the caller's network namespace. Sourced by run.sh, which
# sets $image and $work.

address() { echo "192.168.77.1$(tr abc 123 <<<"$1")"; }

# on MACHINE COMMAND
on() { ssh -F "$work/ssh" "$@"; }

# within SECONDS COMMAND...: retries the command until it succeeds or the timeout expires.
within() {
    local end=$((SECONDS + $1))
    shift
    until "$@" >"$work/tried" 2>&1; do
        ((SECONDS < end)) || { cat "$work/tried"; echo "timed out waiting for: $*"; return 1; } >&2
        sleep 2
    done
}

# wire MACHINE...
wire() {
    ip link add switch up type bridge
    ip address add 192.168.77.1/24 dev switch
    printf '%s\n' 'User root' "IdentityFile $image/key" 'StrictHostKeyChecking no' 'UserKnownHostsFile /dev/null' \
        'LogLevel ERROR' 'ConnectTimeout 60' 'BatchMode yes' >"$work/ssh"
    for machine; do
        ip tuntap add "cable-$machine" mode tap
        ip link set "cable-$machine" master switch up
        printf 'Host %s\nHostName %s\n' $machine "$(address $machine)" >>"$work/ssh"
        cp --sparse=always "$image/disk" "$work/$machine.disk"
    done
}

# Under emulation, programs start about four times as fast without random addresses, and TLS gains as much from the
# instructions for AES. mkfs.btrfs assumes that a processor with PCLMULQDQ has SSE 4.2.
power_on() {
    local ip
    ip=$(address "$1")
    qemu-system-"$(uname -m)" -accel "${VM_ACCEL:-tcg}" -cpu qemu64,+aes,+pclmulqdq,+ssse3,+sse4.1,+sse4.2 \
        -m "${memory_mib:-1536}" -display none -nodefaults -daemonize \
        -pidfile "$work/$1.pid" -serial "file:$work/$1.console" -kernel "$image/kernel" -initrd "$image/initrd" \
        -append "root=/dev/vda rw console=ttyS0 quiet mitigations=off norandmaps net.ifnames=0 systemd.hostname=$1 ip=$ip::192.168.77.1:255.255.255.0::eth0:off" \
        -drive "file=$work/$1.disk,format=raw,if=virtio,cache=unsafe" -device virtio-rng-pci \
        -nic "tap,ifname=cable-$1,script=no,downscript=no,model=virtio-net-pci,mac=52:54:00:00:00:${ip##*.}"
}

power_off() { kill -KILL "$(cat "$work/$1.pid")"; }

# cable MACHINE up|down
cable() { ip link set "cable-$1" "$2"; }
