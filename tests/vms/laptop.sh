# Makes this namespace the tutorial's laptop, which also stands for the CA, the bucket, Docker Hub and ntfy. Sourced by
# tutorial.sh, maintenance.sh and small.sh, which write $work/ssh_config.

cd "$work"
mkdir -p home/.ssh store/bucket checkout/manifests
cp -r "$root/manifests/counter" checkout/manifests
ip link set lo up
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -addext subjectAltName=IP:$laptop -out ca.pem -keyout ca.key 2>/dev/null
jq -n --arg at $laptop '{pebble: {listenAddress: "\($at):14000", managementListenAddress: "\($at):15000",
    certificate: "ca.pem", privateKey: "ca.key", httpPort: 80}}' >pebble.json
echo "{version: 0.1, storage: {filesystem: {rootdirectory: $work/hub}}, http: {addr: '$laptop:5000'}}" >hub.yaml
{
    pebble-challtestsrv -dns01 $laptop:53 -management $laptop:8055 -http01= -https01= -tlsalpn01= -defaultIPv4="$(address a)" -defaultIPv6= &
    PEBBLE_VA_NOSLEEP=1 pebble -config pebble.json -dnsserver $laptop:53 &
    "$root/target/s3/bin/rclone" serve s3 store --auth-key KEY,SECRET --addr $laptop:9000 &
    docker-registry serve hub.yaml &
    python3 "$root/tests/common/hook.py" $laptop 8090 requests &
} >services.log 2>&1
become_laptop "$work/ssh_config"
within 30 skopeo copy -q --dest-tls-verify=false "oci:$root/target/images/web_1" docker://$laptop:5000/library/busybox
within 30 curl -sf --cacert ca.pem -o root.pem https://$laptop:15000/roots/0

curl() { command curl --cacert "$work/root.pem" --resolve "shop.example.com:443:$(address "${survivor:-a}")" "$@"; }

# use_laptop MACHINE: removes the files that run.sh has copied, and makes the laptop its name server and its Docker Hub.
use_laptop() {
    on "$1" "rm -f *.deb web.tar; echo nameserver $laptop >/etc/resolv.conf; mkdir /etc/rkube
        echo 'registry-mirror: [docker.io=http://$laptop:5000]' >/etc/rkube/config.yaml"
}
