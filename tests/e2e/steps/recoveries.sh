# The steps of recoveries.rs, which use the functions of volume_backups.sh and standby_volumes.sh.

# After the backup of the objects, `orders` grows, and `ledger` moves from b to c and back.
before_the_disaster() {
    class 'interval: 5s'
    k cordon b c
    claim orders local 20Mi
    put small orders
    k create namespace office
    claim notes local 20Mi office
    put production notes -n office
    volume backup notes -n office
    k cordon a
    k uncordon b
    claim ledger fast 20Mi
    put 'in the last backup' ledger
    k uncordon c
    protected ledger
    rkube backup create backups >objects

    expand orders 60Mi
    retry 'k get pvc orders | grep 60Mi'
    yes | head -c 40M >large
    tar -c large | volume import orders --yes
    volume backup orders
    k uncordon a
    claim uploads local 20Mi office
    put 'newer than the objects' uploads -n office
    volume backup uploads -n office
    k cordon a
    volume move ledger --to c
    protected ledger
    volume move ledger --to b
    protected ledger
    volume backup ledger
}

delete_lost_nodes() {
    retry 'k get --raw /api/v1/nodes/a/proxy/images'
    k delete node b c
    k uncordon a
    retry 'volume list | grep "^orders .* lost"'
}

expands_lost_claim() {
    expand orders 30Mi
    retry 'k get events --field-selector reason=VolumeResizeFailed | grep "not on this node"'
    prints '^orders .* lost' volume list
    prints 'had 60Mi at the time of its backup, so its request was raised' volume restore orders --yes
    volume export orders | tar -xO ./large | cmp - large
    retry 'k get pvc orders | grep 60Mi'
}

# The snapshots of a rehearsal and of the ancestor are written with restic alone.
# snapshot_by HOST TEXT
snapshot_by() {
    mkdir -p data
    echo "$2" >data/text
    alone notes backup --host "$1" --tag manual data
}

only_reads_backups() {
    snapshot_by rkube-rehearsal 'of a rehearsal'
    prints 'skipped the newest backup.*another cluster .rkube-rehearsal' volume restore --lost -n office
    grep 'office/uploads has backups, but no claim' printed
    is production "$(get notes -n office)"
    prints 'uploads created' volume restore uploads -n office
    is 'newer than the objects' "$(get uploads -n office)"
    rejects 'since the cluster was restored' volume backup notes -n office
}

writes_own_backups() {
    for text in first second third; do
        retry "put $text notes -n office"
        volume backup notes -n office
    done
    snapshot_by rkube-agent 'of the ancestor, which still runs'
    is 'current other current current other' "$(backups notes -n office | awk '{ print $5 }' | xargs)"
    put unsaved notes -n office
    volume restore notes -n office --yes
    is third "$(get notes -n office)"
}

keeps_recovered_data() {
    retry '[ "$(status ledger "[.diverged[].node] | sort | join(\" \")")" = "b c" ]'
    protected ledger
    is 'a after the recovery' "$(node ledger) $(get ledger)"
    for time in $(status ledger '.diverged[].time'); do
        is 'after the last backup' "$(get ledger --diverged="$time")"
    done
}
