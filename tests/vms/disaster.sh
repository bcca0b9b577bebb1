# Backs up a Compose project, destroys all machines, and restores it. Sourced by run.sh and trials.sh.

log "a Compose project writes to its volume"
mkdir -p "$work/store/bucket"
"$root/target/s3/bin/rclone" serve s3 "$work/store" --auth-key key-id,secret-key --addr 192.168.77.1:9000 >"$work/rclone.log" 2>&1 &
credentials='AWS_ACCESS_KEY_ID=key-id AWS_SECRET_ACCESS_KEY=secret-key'
on a "mkdir -p /etc/rkube; printf '%s\n' $credentials >/etc/rkube/environment"
on a 'cat >compose.yaml; rkubectl cordon a c && rkubectl compose up -d && rkubectl uncordon a c' <<'END'
name: shop
services:
  db:
    image: web:1
    entrypoint: [sh, -c, "while sleep 1; do echo >>/data/hot; done"]
    stop_grace_period: 1s
    volumes: [data:/data]
volumes:
  data:
END
in_shop() { on a "rkubectl compose -p shop exec -T db sh -c '$1'"; }
sum=$(in_shop 'dd if=/dev/zero of=/data/hot bs=1M count=30; head -c 100000 /dev/urandom | tee /data/orders | sha256sum')
has_orders() { [ "$(in_shop 'sha256sum </data/orders')" = "$sum" ]; }
run_sections backup 'Include the volumes' 'Check and verify the backups' 'Restore a volume'
run_sections storage 'Move a volume'
within 120 has_orders

log "the agent is killed while the pod is frozen under cgroup v2"
# The manual has moved the volume to c. Under emulation, starting a process can take as long as the pause.
is_frozen='[[ $(for file in /sys/fs/cgroup/rkube/pod*/cgroup.events; do read -rd "" <$file; echo $REPLY; done) = *"frozen 1"* ]]'
on a 'while rkubectl volume backup -n shop data; do :; done' &
on c "agent=\$(pgrep -x rkube); until $is_frozen; do ((SECONDS < 180)) || exit 1; done; kill -KILL \$agent"
within 20 on c "! $is_frozen"
wait $! || true
within 300 is_healthy

log "all machines are destroyed"
on a "$credentials rkube backup create http://192.168.77.1:9000/bucket/site --passphrase-file /root/passphrase"
passphrase=$(on a cat /root/passphrase)
for machine in a b c; do
    power_off $machine
    cp --remove-destination --sparse=always "$image/disk" "$work/$machine.disk"
done
within 60 eval '! ip link show master switch | grep LOWER_UP'
boot_all
# The time of a directory also shows a file that was written and deleted again, such as a lock.
files_in_bucket() { find "$work/store" -printf '%p %s %T@\n' | sort; }
# The manual's spare machine x is c. No machine gets the image from anywhere but the backup.
printf '%s\n' 'Host x' "HostName $(address c)" 'Host *' | cat - "$work/ssh" >"$work/ssh_config"
(
    become_laptop "$work/ssh_config"
    export $credentials
    echo "$passphrase" >~/passphrase
    has_orders() { [ "$(rkubectl compose -p shop exec -T db sh -c 'sha256sum </data/orders')" = "$sum" ]; }

    files_in_bucket >"$work/bucket.before"
    run_on_laptop recovery '/^## Rehearse/,/^## /'
    within 400 has_orders
    files_in_bucket | diff "$work/bucket.before" -
    on c rkube uninstall --delete-data

    run_on_laptop recovery '/^## Restore the site/,/^## /'
    grep 'the image .*web:1' "$work/printed"
    grep 'the volume shop/data, from backup' "$work/printed"
    within 400 has_orders
    rkubectl volume backup -n shop data
)
within 400 is_healthy
on a 'rkubectl compose -p shop down --volumes'
for machine in a b c; do on $machine rm /etc/rkube/environment /etc/rkube/backup-passphrase; done
