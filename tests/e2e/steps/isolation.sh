# The steps of isolation.rs, which use the functions of volume_backups.sh, ssh.sh and site_restore.sh.

WEB=registry.rkube.local/web:1
# A script for `sh -c`. The option -T crashes this build of Busybox.
WGET='timeout 2 wget -qO- "$0" "$@" || { [ $? != 143 ] || echo timed out; exit 1; }'
A=10.8.0.97 B=10.8.0.98 C=10.8.0.99 PUBLIC=198.51.100.7
echo 'the passphrase of this test' >passphrase
[ "${RKUBE_DATA_DIR##*/}" != a ] || export RKUBE_BACKUP_TO=$PWD/backups RKUBE_BACKUP_PASSPHRASE_FILE=$PWD/passphrase RKUBE_BACKUP_VOLUMES=false

# as ACTOR ARGUMENTS...: rkubectl with the kubeconfig of an actor.
as() {
    config=$PWD/$1.yaml
    shift
    KUBECONFIG=$config rkubectl "$@"
}

# project NAME SERVICE [TOP]: writes a project with the service `app`, which serves ./site.
project() {
    mkdir -p "$1/site/cgi-bin"
    echo "$1" >"$1/site/index.html"
    printf '#!/bin/sh\necho; echo $REMOTE_ADDR\n' >"$1/site/cgi-bin/client"
    chmod +x "$1/site/cgi-bin/client"
    echo "FROM $WEB
LABEL project=$1" >"$1/Dockerfile"
    echo "name: $1
x-app: &app {entrypoint: [httpd, -f, -p, '0.0.0.0:8080', -h, /site], volumes: ['./site:/site:ro'], stop_signal: KILL}
services: {app: {<<: *app, $2}}
${3:-}" >"$1/compose.yaml"
}

# compose ACTOR PROJECT ARGUMENTS...: the machines share this directory, so the administrator must request uploads.
compose() {
    who=$1 directory=$2
    shift 2
    RKUBE_COMPOSE_BINDS=$([ $who = admin ] && echo upload || echo auto) as "$who" compose -f "$directory/compose.yaml" "$@"
}

# The tenant `shop` has pods only on b, so that the clients of a and c reach them through another node.
deploy_all() {
    sed s/127.0.0.1/$A/ a/admin.kubeconfig >admin.yaml
    sed /client-/d admin.yaml | sed 's/user:$/user: {token: guess}/' | tee neighbor.yaml >outside.yaml
    for tenant in shop blog; do
        k create namespace $tenant
        k user create $tenant -n $tenant --role edit --endpoint https://$A:6443 >$tenant.yaml
    done
    project shop "build: ., networks: [default, backend], ports: ['8081:8080', '127.0.0.1:5432:8080'], environment: {KEY: made-up},
      x-rkube: {domains: [shop.test], port: 8080, https: false}, deploy: {placement: {constraints: [node.hostname == b]}}" \
        'networks: {backend: {name: backend}}'
    sed -i "s|^services: {|services: {db: {<<: *app, image: '$WEB', networks: [backend]}, |" shop/compose.yaml
    project blog "image: '$WEB'"
    project payroll 'build: .'
    compose shop shop up --wait
    compose blog blog up --wait
    compose admin payroll up --wait
    as shop run plain --image=$WEB --port=8080 --expose
    as shop wait --for=condition=Ready pod/plain
    as shop create secret generic key --from-literal=key=made-up
    k -n shop get pods -l compose.rkube.dev/service=db -o jsonpath='{..podIP}' >db.ip
    k -n shop get pod plain -o jsonpath='{.status.podIP}' >plain.ip
    k -n shop get service plain -o jsonpath='{.spec.clusterIP}' >service.ip
    k get nodes -o jsonpath='{range .items[*]}{.spec.podCIDR} via {.status.addresses[0].address}{"\n"}{end}' >routes
    echo "10.43.0.0/16 via $A" >>routes
}

# get URL [HOST]: a request from the container or the machine of $actor.
get() {
    header="Host: ${2:-any.test}"
    case $actor in
    neighbor | outside)
        while read -r route; do ip route replace $route; done <routes
        curl -fsS -m 2 $([ $actor = neighbor ] || echo --interface $PUBLIC) -H "$header" "http://$1"
        ;;
    *) compose $actor "$(home)" exec -T app sh -c "$WGET" --header "$header" "http://$1" ;;
    esac
}

# verdict CAUSE COMMAND...: prints `yes` after a success, and `no` after a failure with the expected cause.
verdict() {
    cause=$1
    shift
    if "$@" >verdict.$$ 2>&1; then echo yes; elif grep -qiE "$cause" verdict.$$; then echo no; else cat verdict.$$; exit 1; fi
}
connects() { verdict "timed out|refused|couldn't connect" get "$@"; }
# Prints the verdict of all addresses if they agree.
connects_to_all() { for url in "$@"; do connects "$url"; done | sort -u; }

published_port() { connects_to_all $A:8081 $B:8081 $C:8081; }
domain() { connects $C shop.test; }
loopback_port() { connects_to_all $A:5432 $B:5432; }
unpublished_port() { connects "$(cat db.ip):8080"; }
pod_of_a_manifest() { connects_to_all "$(cat plain.ip):8080" "$(cat service.ip):8080"; }

hidden_address() {
    own=$([ $actor = outside ] && echo $PUBLIC || echo 10.8.0.110)
    for node in $A $B $C; do [ "$(get $node:8081/cgi-bin/client)" = $own ] && echo no || echo yes; done | sort -u
}

home() { case $actor in shop | blog) echo $actor ;; *) echo payroll ;; esac; }
# allowed ARGUMENTS...: the verdict of a command of $actor in their own namespace.
allowed() { verdict 'forbidden|unauthorized|logged in|belongs to the namespace|No such image|violates PodSecurity' as $actor -n "$(home)" "$@"; }

join_network() { allowed docker run --rm --network backend --entrypoint wget $WEB -qO- db:8080; }
route_path() { allowed create ingress login --rule='shop.test/login*=app:8080' --dry-run=server; }
read_secret() { allowed get secret key -n shop; }
run_build_of_tenant() {
    [ $actor != admin ] || { allowed -n shop docker run --rm --pull never --entrypoint true shop-app; return; }
    allowed docker run --rm --pull never --entrypoint true shop-app
}
run_build_of_project() { allowed docker run --rm --pull never --entrypoint true payroll-app; }
read_node() {
    allowed run node --image=$WEB --dry-run=server --overrides='{"spec": {"volumes": [{"name": "node", "hostPath": {"path": "/"}}]}}'
}

take_traffic() {
    for spec in "externalIPs: [$B], ports: [{port: 8081}]" 'type: LoadBalancer, externalTrafficPolicy: Local, ports: [{port: 80}]'; do
        echo "{apiVersion: v1, kind: Service, metadata: {name: taker}, spec: {$spec}}" >taker.yaml
        allowed create -f taker.yaml --dry-run=server
    done | sort -u
}

# Runs on b.
confined_projects() {
    prints shop curl -fsS 127.0.0.1:5432
    project gift "image: '$WEB', network_mode: none"
    sed -i 's/{app:/{gift:/' gift/compose.yaml
    as admin compose -n blog -f gift/compose.yaml up --wait
    prints gift compose blog gift -n blog exec -T gift cat /site/index.html
    compose blog gift -n blog down
}

admissions() {
    project news "image: '$WEB', networks: [backend], x-rkube: {domains: [shop.test], path: /cgi-bin, port: 8080, https: false}" \
        'networks: {backend: {name: backend}}'
    sed -i 's/{app:/{feed:/' news/compose.yaml
    rejects 'already exists' as blog docker network create backend
    rejects 'rkubectl admit network backend blog -n shop' compose blog news -n blog up --wait
    rejects 'belongs to the namespace shop' as blog run member --image=$WEB --labels=shared-network.compose.rkube.dev/backend=true
    echo "{apiVersion: v1, kind: Service, spec: {clusterIP: None},
      metadata: {name: alias, annotations: {rkube.dev/network-aliases: '{\"backend\": [\"api.pay.test\"]}'}}}" >alias.yaml
    rejects 'belongs to the namespace shop' as blog create -f alias.yaml
    rejects 'which alone can admit' as blog admit network backend blog
    rejects 'belongs to the namespace shop' as blog create ingress all --rule='*.test/*=app:8080'
    # An administrator is not connected to a tenant by an accident of names.
    rejects 'shop already uses the network backend' compose admin news up --wait

    as shop admit network backend blog
    rejects 'rkubectl admit host shop.test blog -n shop' compose blog news -n blog up --wait
    as shop admit host shop.test blog
    compose blog news -n blog up --wait
    prints shop compose blog news -n blog exec -T feed wget -qO- db:8080
    rejects 'which alone can admit' as blog admit host shop.test payroll
    compose blog news -n blog down

    # A rule without a host gets nothing of another namespace's host.
    as shop create ingress api --rule='api.test/v1*=app:8080'
    as blog run any --image=$WEB --port=8080 --expose
    as blog create ingress any --rule='/*=any:8080'
    retry "curl -s -H 'Host: other.test' $A | grep 'from any'"
    prints ' 404 ' curl -si -H 'Host: api.test' $A
    as blog delete ingress any

    k -n kube-system create configmap acme --from-literal=accept-terms=true --from-literal=directory=https://127.0.0.1:1 \
        --from-literal=dns-domains=home.test --from-literal=dns-namespaces=shop=shop.home.test
    request="create ingress dns --annotation rkube.dev/acme=true --dry-run=server --rule"
    as shop $request 'www.shop.home.test/*=app:8080,tls=dns'
    rejects 'blog=nas.home.test to the key dns-namespaces' as blog $request 'nas.home.test/*=app:8080,tls=dns'
    k $request 'nas.home.test/*=app:8080,tls=dns'
    k -n kube-system delete configmap acme
    as shop delete configmap rkube-admitted
}

shared_gateway() {
    k apply -f definitions.json
    retry "k -n blog create role routes --verb='*' --resource=httproutes.gateway.networking.k8s.io"
    k -n blog create rolebinding routes --role routes --user blog
    version='apiVersion: gateway.networking.k8s.io/v1'
    echo "{$version, kind: Gateway, metadata: {name: door}, spec: {gatewayClassName: rkube, listeners: [
      {name: http, port: 8090, protocol: HTTP, hostname: '*.door.test', allowedRoutes: {namespaces: {from: All}}}]}}" | k create -f -
    route="$version, kind: HTTPRoute, metadata: {name: blog}"
    echo "{$route, spec: {hostnames: [blog.door.test], parentRefs: [{name: door, namespace: default}]}}" >route.yaml
    as blog apply -f route.yaml
    rejects 'belongs to the namespace default' as blog create ingress door --rule='blog.door.test/*=app:8080'
    rejects 'belongs to the namespace default' as blog patch -f route.yaml --type merge -p '{spec: {parentRefs: [{name: own}]}}'
    k delete -f definitions.json
}

internal_networks() {
    project guest "image: '$WEB', networks: [sealed], ports: ['8082:8080']" 'networks: {sealed: {external: true}}'
    rejects 'declared as external, but could not be found' compose admin guest up --wait
    project host "image: '$WEB', networks: [sealed]" 'networks: {sealed: {name: sealed, internal: true}}'
    sed -i 's/{app:/{vault:/' host/compose.yaml
    compose admin host up --wait
    compose admin guest up --wait
    prints host compose admin guest exec -T app wget -qO- vault:8080
    rejects 'timed out' compose admin guest exec -T app sh -c "$WGET" $B:8081
    rejects 'timed out' k docker run --rm --network sealed --entrypoint sh $WEB -c "$WGET" $B:8081
    rejects 'connect' curl -sS -m 2 $B:8082

    sed -i 's/, internal: true//' host/compose.yaml
    compose admin host up --wait
    compose admin guest up --wait
    retry "curl -s -m 2 $B:8082 | grep guest"
    compose admin guest down
    compose admin host down
}

builds() {
    label() { as "$@" --format '{{.Config.Labels.project}}'; }
    project fork "build: ., image: '$WEB'"
    compose admin fork build
    is fork "$(label admin -n fork docker image inspect $WEB)"
    for viewer in blog 'admin -n payroll'; do
        as $viewer docker image inspect $WEB >inspected
        is 0 "$(grep -c fork inspected)"
    done
    as blog docker images >listed
    is 0 "$(grep -c payroll listed)"

    # An administrator has all builds of their projects, until a flag gives them to everybody.
    prints payroll-app k docker images
    k docker run --rm --pull never --entrypoint true payroll-app
    echo 'FROM payroll-app' | k build -q -
    k run elsewhere --image=payroll-app --image-pull-policy=Never
    retry 'k why pod/elsewhere | grep "belongs to the namespace payroll"'
    k delete pod elsewhere
    project base 'build: .'
    compose admin base build --cluster-wide
    is base "$(label blog docker image inspect base-app)"
    sed -i s/=base/=newer/ base/Dockerfile
    compose admin base build
    is newer "$(label blog docker image inspect base-app)"
    k delete namespace fork base --wait=false
}

redirects() {
    k create namespace wiki
    k -n wiki create ingress wiki --class nginx --rule='wiki.test/*=web:80,tls=wiki'
    retry "curl -sI -H 'Host: wiki.test' $A/page | grep -i '^location: https://wiki.test/page'"
    prints ' 503 ' curl -sI -H 'Host: wiki.test' -H 'X-Forwarded-Proto: https' $A
    k -n wiki annotate ingress wiki nginx.ingress.kubernetes.io/ssl-redirect=false --overwrite
    retry "curl -sI -H 'Host: wiki.test' $A | grep ' 503 '"
    k delete namespace wiki
}

port_on_one_address() {
    project vpn "image: '$WEB', ports: ['192.0.2.9:5435:8080']"
    rejects 'no node has the address 192.0.2.9' compose admin vpn up --wait
    for node in $B $C; do
        project vpn${node##*.} "image: '$WEB', ports: ['$node:5435:8080']"
        compose admin vpn${node##*.} up --wait
        retry "curl -s -m 2 $node:5435 | grep vpn"
        compose admin vpn${node##*.} down
    done
}

# Oracle's images end the chain with such a rule.
blocked_proxy() {
    ip route replace default via 10.8.0.1
    iptables -A INPUT -i eth0 -p tcp --dport 80 -j REJECT
    opening='iptables -I INPUT .*--dport 80'
    retry "k why -n shop ingress | grep '$opening'"
    rkube doctor >examined || true
    prints "$opening" cat examined
    k cordon b c
    project closed "image: '$WEB', x-rkube: {domains: [closed.test], port: 8080, https: false}"
    prints "not published on the node a: .*$opening" compose admin closed up --wait
    k uncordon b c
    iptables -F INPUT
    retry "! k why node/a | grep firewall"
    compose admin closed down
}

revocations() {
    k user create gone -n shop --role view >gone.yaml
    backup=$(rkube backup create backups)
    retry 'cat backups/access-*'
    k user revoke gone
    rkube node revoke stolen || true
    retry "grep stolen backups/access-* && [ \$(grep -oE '[0-9a-f]{64}' backups/access-* | wc -l) = 2 ]"
    rkube backup restore "$backup" --data-dir restored >report
    prints 'Not restored: the user gone' cat report
    is 0 "$(grep -c 'user shop' report)"

    mkdir elsewhere
    cp "$backup" elsewhere
    prints 'Waiting for you: the user shop' rkube backup restore elsewhere/* --data-dir unknown
    k -n kube-system annotate secret rkube-user-shop rkube.dev/suspended=true
    rejects 'logged in|Unauthorized' as shop get pods
    prints 'shop .* suspended' k user list
    k -n kube-system annotate secret rkube-user-shop rkube.dev/suspended-
    as shop get pods
}

# serve_public_machine NAME ADDRESS
serve_public_machine() {
    ip address add "$2/24" dev eth0
    mkdir -pm 700 "$1" "$1/agent" "$1/agent/images"
    ln web.tar "$1/agent/images"
    serve_new_machine "$1" "$1"
}

# Counts the packets of a request between two pods that leave the node p in clear text.
clear_packets() {
    other=$(k get pod q -o jsonpath='{.status.podIP}')
    nft "table ip watch { chain link { type filter hook postrouting priority 300;
        oifname eth0 ip daddr $other counter; oifname eth0 udp dport 8472 counter; }; }"
    retry "k exec p -- timeout 2 wget -qO- $other:8080"
    nft list table ip watch | awk '/counter/ {count += $(NF - 2)} END {print count}'
    nft delete table ip watch
}

encrypts() {
    become_laptop
    prints '113.2: encrypts the traffic' k cluster create 203.0.113.1=203.0.113.1 203.0.113.2=203.0.113.2 --package package
    for node in p q; do
        retry "k run $node --image=$WEB --overrides='{\"spec\": {\"nodeName\": \"$node\"}}'"
    done
    k wait --for=condition=Ready pod/p pod/q --timeout=60s
    is 0 "$(clear_packets)"

    # This is the state after an upgrade.
    k annotate --overwrite node p q rkube.dev/pod-network=auto
    retry 'k why node/p | grep "rkubectl cluster encrypt"'
    retry '[ "$(clear_packets)" -gt 0 ]'
    prints '(p|113.1): encrypts the traffic' k cluster encrypt
    is 0 "$(clear_packets)"
}
