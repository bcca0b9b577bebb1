//! The examples in the help of `rkube`. A test in `crate::reference` parses every command line.

pub const ROOT: &str = "Examples:
  # Try a three-node cluster on this machine
  rkube up --nodes 3

  # Install a single-machine cluster that starts at boot
  rkube install server

  # Show the flags and examples of a command
  rkube server --help";

pub const UP: &str = "Examples:
  # Start a cluster with three nodes
  rkube up --nodes 3

  # Run a test suite against a cluster with simulated nodes, as any user
  rkube up --simulate --nodes 3 -- make integration-test

  # Discard the previous cluster and start a dual-stack one
  rkube up --fresh --ip-family dual

  # Pull Docker Hub images through a mirror
  rkube up --registry-mirror docker.io=https://mirror.example.com";

pub const SERVER: &str = "Examples:
  # Start the first member, reachable under an additional DNS name
  rkube server --tls-san k8s.example.com

  # Join an existing control plane as a member that runs no pods
  rkube server --join https://10.0.0.1:6443 --token TOKEN --no-agent

  # Read the settings from a file
  rkube server --config /etc/rkube/config.yaml";

pub const AGENT: &str = "Examples:
  # Join a cluster with a token from `rkube token create`
  rkube agent --server https://10.0.0.1:6443 --token TOKEN

  # Start a node that has already joined, with encrypted pod traffic
  rkube agent --server https://10.0.0.1:6443 --pod-network wireguard";

pub const DOCTOR: &str = "Examples:
  # Check whether this user can run `rkube up`, or check the installed service
  rkube doctor

  # Check a machine before installing a server
  rkube doctor server";

pub const INSTALL: &str = "Examples:
  # Install the first server
  rkube install server

  # Add a control plane member
  rkube install server --join https://10.0.0.1:6443 --token TOKEN

  # Add a node
  rkube install agent --server https://10.0.0.1:6443 --token TOKEN

  # Change one setting of an installed server and keep the others
  rkube install server --max-pods 200";

pub const TOKEN: &str = "Examples:
  # Create a token for nodes that expires in one hour
  rkube token create --ttl 1h

  # Create a token that also lets control plane members join
  rkube token create --role any

  # Delete a token by the ID that `rkube token list` shows
  rkube token delete abc123";

pub const MEMBER: &str = "Examples:
  # Show the status of all members
  rkube member list

  # Remove the member server-3
  rkube member remove server-3

  # After losing the quorum permanently, recover from a surviving member
  rkube stop && rkube member recover";

pub const SNAPSHOT: &str = "Examples:
  # Save the cluster state and verify the file
  rkube snapshot save state.snapshot && rkube snapshot status state.snapshot

  # Restore the snapshot into a new data directory
  rkube snapshot restore state.snapshot --data-dir /srv/rkube";

pub const BACKUP: &str = "Examples:
  # Create a backup in a directory
  rkube backup create /srv/backups --passphrase-file /root/passphrase

  # List the backups in an S3 bucket
  rkube backup list https://s3.example.com/my-bucket/rkube

  # List only those of one cluster
  rkube backup list /srv/backups --cluster 3f9c01ab

  # Restore one of the listed backups
  rkube backup restore BACKUP --passphrase-file /root/passphrase

  # Once the restored cluster runs, load its built and loaded images
  rkube backup restore-images /srv/backups --passphrase-file /root/passphrase";

pub const ROTATE: &str = "Examples:
  # Start a rotation of the CA
  rkube rotate ca

  # Show what the rotation is waiting for
  rkube rotate status

  # Stop trusting the old CA
  rkube rotate ca --finish";

pub const IMAGE: &str = "Examples:
  # Copy a locally built image to all nodes
  rkube image push app:1

  # Load an archive onto two nodes
  rkube image load app.tar --nodes node-1,node-2

  # Load an archive from standard input
  docker save app:1 | rkube image load -";

pub const KUBECONFIG: &str = "Examples:
  # Write a kubeconfig to copy to a workstation
  rkube kubeconfig admin.yaml

  # Print a kubeconfig that connects through a DNS name
  rkube kubeconfig --server https://k8s.example.com:6443";

pub const NODE: &str = "Examples:
  # Revoke a compromised node
  rkube node revoke worker-2

  # Simulate a power failure of a node of `rkube up`
  rkube node kill node-2

  # Start that node again
  rkube node start node-2";

pub const HOLLOW: &str = "Examples:
  # Add 500 simulated nodes to a test cluster
  rkube hollow --nodes 500 --kubeconfig /var/lib/rkube/admin.kubeconfig";

pub const COMPLETION: &str = "Examples:
  # Install completion for bash
  rkube completion bash > /etc/bash_completion.d/rkube

  # Enable completion in the current fish session
  rkube completion fish | source";
