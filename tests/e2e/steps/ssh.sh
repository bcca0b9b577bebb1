# Lets `rkubectl cluster` reach the machines of tests/common.

# start_sshd NAME DATA_DIR
start_sshd() {
    mkdir -p /run/etc/upper /run/etc/work /var/empty /run/systemd/system
    mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work overlay /etc
    mkdir -p /etc/rkube /etc/systemd/system
    printf '%s\n' "node-name: $1" "data-dir: $2" "cgroup-root: $RKUBE_CGROUP_ROOT" >/etc/rkube/config.yaml
    grep -q ^sshd: /etc/passwd || echo 'sshd:x:65533:65533::/var/empty:/bin/false' >>/etc/passwd
    [ -e key ] || "$ROOT/target/openssh/bin/ssh-keygen" -qt ed25519 -N '' -f key
    "$ROOT/target/openssh/bin/sshd" -f /dev/null -h "$PWD/key" -o "AuthorizedKeysFile $PWD/key.pub" -o 'StrictModes no' \
        -o 'PidFile none' -o 'SetEnv PATH=/usr/local/bin:/usr/bin:/bin'
}

# Makes the machine look as if its rkube were a service.
serve_running_machine() {
    start_sshd "$1" "$RKUBE_DATA_DIR"
    echo "ExecStart=$(command -v rkube) server" >/etc/systemd/system/rkube.service
}

# From here on, this shell is an operator's computer, with a kubeconfig of its own.
become_laptop() {
    printf 'Host %s\nHostName 10.8.0.%s\n' a 97 b 98 c 99 x 120 >ssh_config
    printf '%s\n' 'Host *' "IdentityFile $PWD/key" 'StrictHostKeyChecking no' 'UserKnownHostsFile /dev/null' 'LogLevel ERROR' >>ssh_config
    mkdir -p bin
    printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$ROOT/target/openssh/bin/ssh" "$PWD/ssh_config" >bin/ssh
    chmod +x bin/ssh
    export PATH=$PWD/bin:$PATH HOME=$PWD/home KUBECONFIG=
}
