# The steps of lost_quorum.rs, which use the functions of volume_backups.sh and ssh.sh.

# Stands in for systemd, with the command line and the environment of the rkube that runs on this machine.
imitate_service() {
    pid=$(pgrep -of '^rkube server')
    cat "/proc/$pid/environ" "/proc/$pid/cmdline" >service
    mount -t tmpfs programs /usr/local/bin
    cat >/usr/local/bin/systemctl <<END
#!/bin/sh
cd $PWD
case \$1 in
start) pgrep -f '^rkube server' >/dev/null || setsid -f xargs -0 -a service env -i </dev/null >>a.log 2>&1 ;;
stop) while pkill -r DRS -f '^rkube server'; do sleep 0.5; done ;;
esac
END
    chmod +x /usr/local/bin/systemctl
}

# `notes` is on b and has a backup. `orders` is on c, and its copy on a is newer than its backup. `cache` has neither.
start_site() {
    retry 'curl "$RKUBE_BACKUP_TO"'
    k cordon a c
    claim notes local 20Mi
    put noted notes
    volume backup notes
    claim cache local 20Mi
    k annotate pvc cache rkube.dev/backup=none
    put cached cache
    k cordon b
    k uncordon c
    claim orders standby 20Mi
    put first orders
    volume backup orders
    put second orders
    echo '{apiVersion: apps/v1, kind: Deployment, metadata: {name: shop}, spec: {selector: {matchLabels: {app: shop}},
      template: {metadata: {labels: {app: shop}}, spec: {terminationGracePeriodSeconds: 1,
        volumes: [{name: orders, persistentVolumeClaim: {claimName: orders}}],
        containers: [{name: c, image: "registry.rkube.local/web:1", volumeMounts: [{name: orders, mountPath: /orders}]}]}}}}' | k create -f -
    retry 'k rollout status deploy/shop --timeout=10s'
    k uncordon a
    retry 'volume list | grep -E "^orders .* a, [0-9]+s old"'
    k uncordon b

    become_laptop
    k cluster kubeconfig a
    rejects 'a, b, c respond, which suffices for a quorum' k cluster recover a --yes
}

recovers() {
    retry 'k get nodes 2>&1 | grep "no quorum"'
    become_laptop
    retry 'k why -A | grep "rkubectl cluster recover"'
    rejects 'confirm with --yes' k cluster recover a
    rejects 'the volume default/cache: ' k cluster recover a --yes
    grep 'the volume default/notes, on node a' printed
    is 'node/a noted second' "$(k get nodes -o name) $(get notes) $(k exec deploy/shop -- cat /orders/text)"

    # A repeated command keeps what was written since.
    put newer notes
    k delete pvc cache
    prints 'the control plane, with the one member a' k cluster recover a --yes
    is newer "$(get notes)"
}

# No other machine is left for a copy.
gives_up_standby() {
    retry 'volume set-class orders local --yes'
    retry 'k exec deploy/shop -- grep second /orders/text'
    retry 'grep -x {} "$RKUBE_DATA_DIR/agent/standby-1.json"'
    retry 'k get pvc orders -o yaml >claim && ! grep standby-status claim'
    prints '^orders +a ' volume list
}
