//! The examples in the help of the top-level commands. A test in the root crate (`src/reference`)
//! parses every command line.

pub const ROOT: &str = "Examples:
  # Run the Compose project of the current directory
  rkubectl compose up --wait

  # Deploy a manifest, and list its pods
  rkubectl apply -f app.yaml && rkubectl get pods

  # Find out what is wrong, and how to fix it
  rkubectl why -A";

pub const GET: &str = "Examples:
  # List the pods of all namespaces with their nodes and IPs
  rkubectl get pods -A -o wide

  # Watch the pods that have the label app=web
  rkubectl get pods -l app=web --watch

  # List the pods as they were ten minutes ago
  rkubectl get pods --at 10m

  # Print one field of a deployment
  rkubectl get deploy/web -o jsonpath='{.status.readyReplicas}'";

pub const DESCRIBE: &str = "Examples:
  # Show the status and events of a deployment
  rkubectl describe deploy/web

  # Show all pods that have the label app=web
  rkubectl describe pods -l app=web";

pub const CREATE: &str = "Examples:
  # Create the objects of a manifest; fails for those that exist
  rkubectl create -f app.yaml

  # Generate a manifest without creating anything
  rkubectl create deployment web --image=web:1 --dry-run=client -o yaml";

pub const APPLY: &str = "Examples:
  # Create or update the objects of a manifest
  rkubectl apply -f app.yaml

  # Apply all manifests in a directory tree
  rkubectl apply -R -f manifests/

  # Check a kustomization on the server without changing anything
  rkubectl apply -k overlays/production --dry-run=server";

pub const DIFF: &str = "Examples:
  # Preview the changes that apply would make
  rkubectl diff -f app.yaml";

pub const PLAN: &str = "Examples:
  # Show which fields, pods and volumes an apply would change; exit with 1 if there are any
  rkubectl plan -f manifests/

  # Check whether the pods of a node fit elsewhere
  rkubectl plan drain node-2 --ignore-daemonsets

  # Preview compose up
  rkubectl plan compose up

  # List the volumes that would be lost with a namespace
  rkubectl plan delete namespace shop";

pub const DELETE: &str = "Examples:
  # Delete the objects of a manifest
  rkubectl delete -f app.yaml

  # Delete pods by label without waiting for them to terminate
  rkubectl delete pods -l app=web --wait=false";

pub const EDIT: &str = "Examples:
  # Open a deployment in your editor and save the changes to the server
  rkubectl edit deploy/web";

pub const REPLACE: &str = "Examples:
  # Overwrite existing objects with a manifest
  rkubectl replace -f app.yaml

  # Recreate a job, whose pod template is immutable
  rkubectl replace --force -f job.yaml";

pub const PATCH: &str = r#"Examples:
  # Suspend a cron job
  rkubectl patch cronjob/report -p '{"spec":{"suspend":true}}'

  # Apply a JSON patch from a file
  rkubectl patch deploy/web --type=json --patch-file=change.json"#;

pub const LABEL: &str = "Examples:
  # Add a label to a node
  rkubectl label node node-1 disk=ssd

  # Remove that label
  rkubectl label node node-1 disk-";

pub const ANNOTATE: &str = "Examples:
  # Set an annotation, replacing any previous value
  rkubectl annotate deploy/web example.com/owner=shop --overwrite";

pub const SCALE: &str = "Examples:
  # Run five replicas of a deployment
  rkubectl scale deploy/web --replicas=5";

pub const SET: &str = "Examples:
  # Roll out a new image for the container app
  rkubectl set image deploy/web app=web:2

  # Set an environment variable in all containers
  rkubectl set env deploy/web LOG_LEVEL=debug";

pub const ROLLOUT: &str = "Examples:
  # Wait up to five minutes for a rollout to complete
  rkubectl rollout status deploy/web --timeout=5m

  # Return to the previous revision
  rkubectl rollout undo deploy/web";

pub const LOGS: &str = "Examples:
  # Stream the log of one pod of a deployment
  rkubectl logs -f deploy/web

  # Read the log of a container from before its last restart
  rkubectl logs db-0 -c postgres --previous

  # List the failed and the slow requests of an Ingress
  rkubectl logs ingress/web

  # Read the last hour of a deployment across its updates
  rkubectl logs deploy/web --replaced --since=1h --prefix

  # Read the log of the pod that a StatefulSet has replaced
  rkubectl logs db-0 --deleted

  # Print the last ten minutes of all pods that have a label
  rkubectl logs -l app=web --since=10m --tail=-1 --prefix";

pub const EXEC: &str = "Examples:
  # Run a command in one pod of a deployment
  rkubectl exec deploy/web -- cat /etc/resolv.conf

  # Open a shell in a specific container
  rkubectl exec -it db-0 -c postgres -- sh";

pub const ATTACH: &str = "Examples:
  # Connect your terminal to the main process of a pod
  rkubectl attach -it console";

pub const PORT_FORWARD: &str = "Examples:
  # Reach port 80 of a service at localhost:8080
  rkubectl port-forward service/web 8080:80

  # Forward a free local port to port 5432 of a pod
  rkubectl port-forward db-0 :5432";

pub const CP: &str = "Examples:
  # Download a file from a pod
  rkubectl cp db-0:/tmp/dump.sql dump.sql

  # Upload a directory to a pod in the namespace shop
  rkubectl cp ./seed shop/db-0:/tmp/seed";

pub const RUN: &str = "Examples:
  # Start a pod and create a service for its port
  rkubectl run web --image=web:1 --port=8080 --expose

  # Open a shell in a temporary pod
  rkubectl run console -it --rm --restart=Never --image=alpine -- sh";

pub const EXPOSE: &str = "Examples:
  # Make a deployment reachable from outside the cluster
  rkubectl expose deploy/web --type=LoadBalancer --port=8000 --target-port=8080";

pub const EVENTS: &str = "Examples:
  # List the warnings of all namespaces
  rkubectl events -A --types=Warning

  # Watch the events of one pod
  rkubectl events --for pod/db-0 --watch";

pub const EXPLAIN: &str = "Examples:
  # Show the documentation of a field
  rkubectl explain deployment.spec.strategy";

pub const AUTOSCALE: &str = "Examples:
  # Keep CPU utilization near 70% with 2 to 8 replicas
  rkubectl autoscale deploy/web --min=2 --max=8 --cpu-percent=70";

pub const DEBUG: &str = "Examples:
  # Add a shell to a running pod, next to the container postgres
  rkubectl debug db-0 -it --image=alpine --target=postgres

  # Open a shell in a pod on a specific node
  rkubectl debug node/node-1 -it --image=alpine";

pub const TOP: &str = "Examples:
  # Show the usage of all nodes
  rkubectl top node

  # Find the pods that use the most memory
  rkubectl top pod -A --sort-by=memory";

pub const COMPOSE: &str = "Examples:
  # Build and start the application of compose.yaml, and wait until it is healthy
  rkubectl compose up --build --wait

  # Follow the log of one service
  rkubectl compose logs -f web

  # Run a command in a new container of a service
  rkubectl compose run --rm web ./migrate

  # Remove a project and its volumes, without its files
  rkubectl compose -p shop down -v";

pub const WHY: &str = "Examples:
  # Find out why a deployment does not work, and how to fix it
  rkubectl why deploy/web

  # List everything that is wrong in the cluster, worst first
  rkubectl why -A

  # Explain the state of ten minutes ago
  rkubectl why deploy/web --at 10m

  # Fail a script if the objects of a directory have a fault
  rkubectl why -f manifests/ --exit-code";

pub const HISTORY: &str = "Examples:
  # Show the changes of a deployment and of the ConfigMaps and Secrets that it uses
  rkubectl history deploy/web

  # Show what changed in a namespace during the last hour
  rkubectl history -n shop --since 1h

  # Show every write to a pod, which may be deleted
  rkubectl history pod/web-0 --unfold";

pub const UNDO: &str = "Examples:
  # Revert the last change of a ConfigMap, or bring it back if it was deleted
  rkubectl undo configmap/settings

  # Restore a revision that `rkubectl history` shows, without confirmation
  rkubectl undo deploy/web --to 412 --yes";

pub const CLUSTER: &str = "Examples:
  # Install rkube on three machines, and add their cluster to your kubeconfig
  rkubectl cluster create a b c";

pub const USER: &str = "Examples:
  # Show who has a kubeconfig, and until when
  rkubectl user list";

pub const ADMIT: &str = "Examples:
  # Let the namespace blog route paths of a host of the namespace shop
  rkubectl admit host shop.example.com blog -n shop

  # Let it join a network
  rkubectl admit network backend blog -n shop";

pub const NOTIFY: &str = "Examples:
  # Show the targets, and whether they accept messages
  rkubectl notify list";

pub const VOLUME: &str = "Examples:
  # Show the use and the last backup of all volumes
  rkubectl volume list -A";

pub const BUILD: &str = "Examples:
  # Build the Dockerfile of the current directory, for pods that name the image shop:1
  rkubectl build -t shop:1 .

  # Build one stage, with an argument and a secret
  rkubectl build --target test --build-arg VERSION=2 --secret id=npmrc,src=.npmrc .

  # Push the image to a registry, with the credentials of docker login
  rkubectl build -t registry.example.com/shop:1 --push .";

pub const BUILDER: &str = "Examples:
  # Show the size of each node's build cache
  rkubectl builder du

  # Keep only the 2 GB that were used most recently
  rkubectl builder prune --reserved-space 2GB";

pub const WAIT: &str = "Examples:
  # Wait up to two minutes for pods to become ready
  rkubectl wait pods -l app=web --for=condition=Ready --timeout=2m

  # Wait until a claim is bound
  rkubectl wait pvc/data --for=jsonpath='{.status.phase}'=Bound";

pub const CORDON: &str = "Examples:
  # Keep new pods off a node
  rkubectl cordon node-2";

pub const UNCORDON: &str = "Examples:
  # Allow new pods on a node again
  rkubectl uncordon node-2";

pub const DRAIN: &str = "Examples:
  # Evict the pods of a node before a reboot
  rkubectl drain node-2 --ignore-daemonsets --delete-emptydir-data";

pub const TAINT: &str = "Examples:
  # Reserve a node for pods that tolerate the taint
  rkubectl taint nodes node-3 gpu=true:NoSchedule

  # Remove that taint
  rkubectl taint nodes node-3 gpu:NoSchedule-";

pub const CONFIG: &str = "Examples:
  # List the contexts
  rkubectl config get-contexts

  # Change the default namespace of the current context
  rkubectl config set-context --current --namespace=shop";

pub const CONSOLE: &str = "Examples:
  # Open the console in the default browser
  rkubectl console

  # Print the link only, on a fixed port that SSH can forward
  rkubectl console --port 8090 --no-browser";

pub const DOCKER: &str = "Examples:
  # Let Docker's commands work as you type them
  alias docker='rkubectl docker'

  # Run a container that returns after a crash or the loss of its node
  rkubectl docker run -d --name web --restart always -p 8080:80 nginx

  # Move on to a Compose file, and keep the containers and their data
  rkubectl docker to-compose > compose.yaml";
