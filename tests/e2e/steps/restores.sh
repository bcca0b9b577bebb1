# Further steps of volume_backups.rs, in which a backup must come back.

in_pair() { k exec deploy/pair -- sh -c "$1"; }
write_pair() { retry "in_pair 'echo $1 | tee /table/text >/journal/text'"; }
pair_has() { is "$1 $2" "$(get table) $(get journal)"; }

sets() {
    claim table local 20Mi
    claim journal local 20Mi
    app pair 'sleep 100000' table journal
    write_pair Monday
    volume backup table
    write_pair Tuesday

    rejects 'replaces the data of table and journal' volume restore table
    prints 'journal restored' volume restore table --yes
    pair_has Monday Monday
    tuesday=$(volume backups journal | awk '$4 == "previous" { print $1 }')
    write_pair Wednesday
    prints 'claim journal .* is not part of this restore' volume restore table --only --yes
    pair_has Monday Wednesday
    volume restore journal --from "$tuesday" --yes
    pair_has Tuesday Tuesday

    from=$(node table)
    volume move table
    write_pair Thursday
    volume restore table --previous --yes
    pair_has Tuesday Tuesday
    is "$from $from" "$(node table) $(node journal)"

    k annotate pvc table rkube.dev/backup-command='echo a,b'
    volume backup table
    k scale deploy/pair --replicas=0
    k delete pvc table journal
    volume purge --yes
    k scale deploy/pair --replicas=1
    # A failed restore must not let the waiting pod start on an empty volume.
    packs=$(echo backups/volumes/*/default/table/*/data)
    cp -a "$packs" intact
    for pack in $(find "$packs" -type f); do printf damage | dd of="$pack" conv=notrunc; done
    rejects 'journal created' volume restore table
    prints 'waits for the restore of its backup' k get pods -l app=pair -o jsonpath='{..message}'
    retry 'k why deploy/pair | grep "volume restore"'
    rm -r "$packs" && mv intact "$packs"
    prints 'journal restored' volume restore table --yes
    retry "in_pair 'grep Tuesday /table/text && grep Tuesday /journal/text'"
    pair_has Tuesday Tuesday
    is 'echo a,b' "$(k get pvc table -o jsonpath='{.metadata.annotations.rkube\.dev/backup-command}')"
    k delete deploy/pair pvc/table pvc/journal
}

sparse_files() {
    claim indexes local 20Mi
    mkdir indexes
    (cd indexes; for n in 1 2 3 4; do echo entry >$n; truncate -s 10M $n; done; ln 1 hard; chown 7:8 2 .
        python3 -c 'import os; os.setxattr("3", "user.note", b"kept")')
    tar -cSC indexes --xattrs . | volume import indexes
    volume backup indexes
    volume restore indexes --yes
    rm -rf copy && mkdir copy && volume export indexes | tar -xC copy --xattrs
    is "$(digest indexes) kept" "$(digest copy) $(attribute copy/3)"
    # Debian 12 has restic 0.14, and Debian 13 a version that keeps such a link.
    ln -s "$(printf 'caf\351')" indexes/link
    tar -cC indexes link | volume import indexes --yes
    volume backup indexes >reported 2>&1
    volume restore indexes --yes
    volume export indexes | tar -xC copy
    [ "$(readlink copy/link)" = "$(readlink indexes/link)" ] || grep 'link "link" is not UTF-8' reported
    k delete pvc indexes
}

# The packs with the content of the file `cold`.
large_packs() { find backups/volumes/*/default/archive/*/data -type f -size +1M; }

damaged_repository() {
    prints 'all 3 nodes' volume check-location
    claim archive local 40Mi
    head -c 30M /dev/urandom >cold
    tar -c cold | volume import archive
    volume backup archive
    prints 'verified: .* 30Mi in 2 files' volume verify archive
    prints '^archive .* ago +[0-9a-z]+ ago +covered' volume list

    for pack in $(large_packs); do printf damage | dd of="$pack" bs=1 seek=1000 conv=notrunc; done
    rejects 'could not be restored' volume verify archive
    prints '^archive .* backup problem' volume list
    retry 'k why pvc/archive | grep "could not be restored"'
    # The volume still has the data, so the next backup uploads it again.
    rm -f $(large_packs)
    prints 'was damaged, and is intact again' volume backup archive
    volume verify archive
    prints '^archive .* covered' volume list

    k delete pvc archive
    claim archive local 5Mi
    rejects 'does not fit: it has 30Mi' volume restore archive --from "$(backups archive | tail -1 | cut -c-8)" --into small
    grep 'small deleted' printed
    rm -r backups/volumes/*/default/archive

    # Now only the repository had the data, so the finding lasts until that backup has expired.
    head -c 2M /dev/urandom >cold
    tar -c cold | volume import archive --yes
    volume backup archive
    rm -f $(large_packs)
    put warm archive
    prints 'has lost data' volume backup archive
    retry 'k why pvc/archive | grep "has lost data"'
    volume backup archive
    prints '^archive .* covered' volume list

    rm -r backups/volumes/*/default/archive
    prints 'all its backups .* have disappeared' volume backup archive
    prints '^archive .* backup problem' volume list
    retry 'k why pvc/archive | grep "volume accept-loss archive"'
    volume accept-loss archive
    prints '^archive .* covered' volume list
    k delete pvc archive
}

mistyped_class() {
    printf '%s\n' 'services: {web: {image: "registry.rkube.local/web:1", stop_grace_period: 1s, volumes: [data:/data]}}' \
        'volumes: {data: {x-rkube: {class: locl, size: 20Mi}}}' >typo.yaml
    rejects 'typo.yaml:2.*no class "locl"; did you mean "local"' k compose -p typo -f typo.yaml up -d
    sed -i s/locl/slow/ typo.yaml
    echo '{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: slow}, provisioner: absent.example.com}' | k create -f -
    rejects 'fits on no node' k compose -p typo -f typo.yaml up --no-start
    sed -i s/slow/local/ typo.yaml
    k compose -p typo -f typo.yaml up -d --wait
    k compose -p typo down -v
}

site() { k compose -p grown -f grown.yaml "$@"; }

conversion() {
    printf '%s\n' 'services: {web: {image: "registry.rkube.local/web:1", restart: always, stop_grace_period: 1s, volumes: [data:/data]}}' \
        'volumes:' '  data:' >grown.yaml
    site up -d --wait
    site exec -T web sh -c 'echo first >/data/text; head -c 2000000 /dev/zero >/data/large'
    rejects 'add --size' volume set-class grown_data standby --yes
    rejects 'do not fit into 1Mi' volume set-class grown_data standby --size 1Mi --yes
    volume backup grown_data
    echo '    x-rkube: {class: standby, size: 50Mi}' >>grown.yaml
    rejects 'volume set-class -n grown data standby --size 50Mi' site up -d
    rejects 'confirm with --yes' volume set-class grown_data standby --size 50Mi
    k create rolebinding -n grown eve --clusterrole=edit --user=eve
    rejects 'use .rkubectl volume set-class' k patch pvc -n grown data --as eve \
        -p '{"metadata": {"annotations": {"rkube.dev/converted-to": "standby"}}, "spec": {"storageClassName": "standby"}}'
    volume set-class -n grown data standby --size 50Mi --yes --as eve
    site up -d --wait
    retry 'volume list -n grown | grep -E "^data .* 50Mi .* [abc], [0-9]+s old +covered"'
    prints '50Mi .* standby' k get pvc -n grown data

    site exec -T web sh -c 'echo second >/data/text'
    volume move grown_data
    site exec -T web grep second /data/text
    site stop
    prints 'moved to node' volume move grown_data
    is 0 "$(grep -c Warning printed)"
    site start
    volume restore grown_data --from "$(volume backups grown_data | awk '$4 == "previous" { print $1 }')" --yes
    site exec -T web grep first /data/text
    site down -v
    prints 'restored from the volume that was deleted' volume restore grown_data --as eve -n grown
    site up -d --wait
    site exec -T web grep first /data/text
    retry 'volume list -n grown | grep -E "^data .* [abc], [0-9]+s old"'
    site down -v
}
