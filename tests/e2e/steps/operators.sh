# The steps of operators.rs, which use the functions of volume_backups.sh and ssh.sh.

start_hook() {
    setsid -f python3 "$ROOT/tests/common/hook.py" "$1" 8090 requests >hook.log 2>&1
    echo "http://$1:8090" >hook
    echo 'a-token' >token-file
    retry "curl -f $(cat hook)"
}

# Its node reports it within a minute.
fill_volume() {
    claim data local
    k cordon $(echo a b c | tr -d "$1")
    app filler 'sleep 100000' data
    k uncordon a b c
    fallocate -l $(($(df -B1 --output=avail "$(dir data)" | tail -1) * 95 / 100)) "$(dir data)/large"
}

users() {
    k create namespace shop
    rejects 'not found' k user create ann --role edit -n typo
    rejects 'not found' k user create ann --role editor -n shop
    k user create ann --role edit -n shop --endpoint https://10.8.0.97:6443 >ann.yaml
    rejects 'user ann exists' k user create ann --role view -A
    prints 'ann +edit in shop .* 89d' k user list
    echo 'services: {web: {image: "registry.rkube.local/web:1", restart: always, stop_grace_period: 1s}}' >compose.yaml
    KUBECONFIG=ann.yaml k compose -p shop up -d --wait
    rejects Forbidden env KUBECONFIG=ann.yaml rkubectl get pods -n default
    rejects Forbidden env KUBECONFIG=ann.yaml rkubectl get --raw '/rkube/v1/usage?namespace=default'
    rejects Forbidden env KUBECONFIG=ann.yaml rkubectl get --raw '/rkube/v1/usage?node=a'
    prints series env KUBECONFIG=ann.yaml rkubectl get --raw '/rkube/v1/usage?namespace=shop'
    prints ' ann +created deployment/web' k history -n shop

    prints '^shop ' env KUBECONFIG=ann.yaml rkubectl compose ls

    # A revocation through another member ends a running command.
    KUBECONFIG=ann.yaml timeout 100 rkubectl logs -f deploy/web -v=6 >followed 2>&1 &
    retry 'grep "follow=true.* 200" followed'
    KUBECONFIG=ann.yaml timeout 100 rkubectl exec deploy/web -- sh -c 'echo started; sleep 1000' >session 2>&1 &
    retry 'grep started session'
    k user revoke ann
    rejects 'logged in' env KUBECONFIG=ann.yaml rkubectl get pods
    wait $! && is failure success || is 1 $?
    retry 'grep "logged in" followed'
    is '' "$(k get rolebindings -n shop -o name)"
    rejects 'no user ann' k user revoke ann

    k user create ann --role view -A --expires 5s >brief.yaml
    rejects 'logged in' env KUBECONFIG=ann.yaml rkubectl get pods
    KUBECONFIG=brief.yaml timeout 100 rkubectl get pods -A -w >watched 2>&1 && is failure success || is 1 $?
    grep filler watched
    prints 'ann +view in all namespaces .* expired' k user list
}

# The primary a loses the data of a volume whose standby is to be removed.
keeps_last_copy() {
    k cordon b c
    claim copied standby 20Mi
    put text copied
    k uncordon "$1"
    retry "volume list | grep -E '^copied +a .* $1, [0-9]+s old'"
    k uncordon b c
    rejects 'confirm with --yes' k cluster remove "$1" --move-volumes
    ssh a btrfs subvolume delete "$(dir copied)"
    prints '^copied .* unreadable$' volume list
    rejects 'copy of the volume default/copied, which may be the last' k cluster remove "$1" --move-volumes --yes
    k delete pvc copied
}

rejects_old_release() {
    unit=/etc/systemd/system/rkube.service
    mkdir old
    printf '#!/bin/sh\necho "rkube 0.2.0 (4c84ab520000)"\n' >old/rkube
    chmod +x old/rkube
    ssh b "mv $unit $unit.now; echo 'ExecStart=$PWD/old/rkube server' >$unit"
    rejects 'rkube 0.2.0 is too old .* stop all machines' k cluster upgrade --package bin
    ssh b mv $unit.now $unit
}

over_ssh() {
    become_laptop
    k config set-context other --cluster other
    rejects 'already has an entry other' k cluster kubeconfig a --name other
    prints 'context is now a' k cluster kubeconfig a
    is 'a other' "$(k config get-contexts -o name | xargs)"
    prints filler k get pods
    rejects 'the volume default/data' k cluster remove "$1" --yes
    rejects 'confirm with --yes' k cluster remove "$1" --move-volumes
    keeps_last_copy "$1"
    rejects 'remove it without --lost' k cluster remove "$1" --lost --yes
    rejects 'needs a package' k cluster upgrade --package bin
    rejects_old_release
    rejects 'backup-schedule: ' k cluster backup /backups --passphrase-file unwritten --schedule daily
    [ ! -e unwritten ]
    rejects 'Nothing was changed' k cluster add 10.8.0.200
    sed -i 's/10.8.0.9[89]/10.8.0.97/' ssh_config
    rejects "its name is a, not $1" k cluster remove "$1" --move-volumes --yes
    is '' "$(k get nodes -o jsonpath='{..unschedulable}')"
}

# sent FIELD: the code and the object of each finding that was sent, or resolved.
sent() {
    jq -r "select(.path == \"/json\") | .body | fromjson | .$1[] | \"\(.code) \(.object | .name? // .)\"" requests
}

faults() {
    rejects '403 Forbidden' k notify add closed "$(cat hook)/closed" --format slack
    prints 'notify test closed' k why -A
    k notify remove closed
    k notify add ops "$(cat hook)/json" --format json --token-file token-file --delay 16s
    k notify add alive "$(cat hook)/alive" --format heartbeat
    prints 'ops +json +10.8.0.9. +0 +Ok' k notify list
    prints 'accepted a test message' k notify test ops
    is 'Bearer a-token' "$(jq -r 'select(.path == "/json") | .token' requests | sort -u)"
    rejects 'requires --for' k notify silence --all
    rejects 'no finding for that object' k notify silence pod/accepted
    k notify silence --all --for 10m
    k run accepted --image registry.rkube.local/web:1 --command -- false
    retry 'k why pod/accepted | grep "exit code 1" && k notify silence pod/accepted | grep "ContainerCrashed of pod/accepted"'
    k notify silence --all --end
    prints 'no notification is sent' k why pod/accepted
    k run broken --image registry.rkube.local/web:1 --command -- sh -c 'echo pass""word; exit 3'
    retry 'sent findings | grep "ContainerCrashed broken" && sent findings | grep "VolumeAlmostFull data"'
    is '' "$(grep password requests)"
    retry '[ $(grep -c "/alive.*GET" requests) -gt 1 ]'
    retry 'k get --raw "/rkube/v1/usage?namespace=default&labelSelector=app%3Dfiller" | jq -e ".series[0].samples[0][1] > 0"'
    k delete pod broken accepted --wait=false
    retry 'sent resolved | grep default/pod/broken'
}

# The new leader reports the old one, and repeats nothing.
reports_node() {
    retry "sent findings | grep 'NodeUnreachable $1'"
    is "ContainerCrashed broken,NoBackup filler,NodeUnreachable $1,VolumeAlmostFull data" "$(sent findings | sort | paste -sd,)"
}
