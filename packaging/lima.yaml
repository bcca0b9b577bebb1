# A Lima VM that runs a single-machine cluster of the latest release. Not tested; see docs/local-clusters.md.
images:
- location: https://cloud.debian.org/images/cloud/trixie/latest/debian-13-genericcloud-arm64.qcow2
  arch: aarch64
- location: https://cloud.debian.org/images/cloud/trixie/latest/debian-13-genericcloud-amd64.qcow2
  arch: x86_64

cpus: 2
memory: 4GiB
mounts: []

# rkube starts its own containerd.
containerd:
  system: false
  user: false

provision:
- mode: system
  script: |
    #!/bin/sh
    set -eu
    # `make release` sets this in the published copy.
    DEFAULT_REPOSITORY=
    # Lima runs this script at every boot.
    if [ ! -e /etc/systemd/system/rkube.service ]; then
        export RKUBE_REPOSITORY="${DEFAULT_REPOSITORY:?set it to the URL of the repository}"
        export DEBIAN_FRONTEND=noninteractive
        apt-get update
        apt-get install --yes --no-install-recommends containerd runc crun containernetworking-plugins nftables \
            iptables iproute2 e2fsprogs btrfs-progs restic apparmor ca-certificates curl
        curl --fail --location --output /root/install.sh "$RKUBE_REPOSITORY/releases/latest/download/install.sh"
        sh /root/install.sh
        /usr/local/bin/rkube install server
    fi
    # Lima forwards the host's 127.0.0.1:6443 to the API server.
    /usr/local/bin/rkube kubeconfig --server https://127.0.0.1:6443 /run/rkube-host.kubeconfig

probes:
- description: the exported kubeconfig
  script: |
    #!/bin/sh
    timeout 300 sh -c 'until [ -s /run/rkube-host.kubeconfig ]; do sleep 1; done'
  hint: The installation's output is in /var/log/cloud-init-output.log in the VM.

copyToHost:
- guest: /run/rkube-host.kubeconfig
  host: "{{.Dir}}/copied-from-guest/admin.kubeconfig"
  deleteOnStop: true

message: |
  The cluster is running. To use it from this machine:
    export KUBECONFIG="{{.Dir}}/copied-from-guest/admin.kubeconfig"
