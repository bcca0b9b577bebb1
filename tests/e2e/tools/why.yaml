# The faults that tests/e2e/tools/why.rs injects, each into a namespace of its own. The struct `Fault` there documents the fields.

# This one comes first, because a finalizer counts as stuck only after some time.
- name: finalizer
  ask: namespace/why-finalizer
  objects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: held, finalizers: [example.com/backup]}}]
  then: k delete namespace why-finalizer --wait=false
  expect: {code: FinalizerBlocksDeletion, cause: example.com/backup, remedy: configmap/held}
  fix: 0

# Containers
- name: crash
  container: {command: [sh, -c, "echo cannot open config.ini; exit 3"]}
  expect: {code: ContainerCrashed, cause: "3", evidence: cannot open config.ini}
- name: job
  ask: job/report
  objects:
    - apiVersion: batch/v1
      kind: Job
      metadata: {name: report}
      spec:
        backoffLimit: 0
        template:
          spec:
            restartPolicy: Never
            containers: [{name: main, image: "registry.rkube.local/web:1", command: [sh, -c, "echo no such table; exit 1"]}]
  expect: {code: ContainerCrashed, cause: "1", evidence: no such table}
- name: memory
  container:
    # containerd can miss the OOM kill of a container that runs for only a moment.
    command: [sh, -c, "sleep 1; dd if=/dev/zero of=/dev/null bs=20M count=1 && exec web; sleep 1; exit 137"]
    resources: {limits: {memory: 16Mi}}
  expect: {code: OutOfMemory, cause: 16Mi, remedy: memory}
  fix: 0
- name: probe-port
  container: {readinessProbe: {httpGet: {port: 80}, periodSeconds: 1}}
  expect: {code: ProbeWrongPort, cause: "listens on [::]:8080", remedy: port 8080}
  fix: 0
- name: image
  container: {image: "registry.rkube.local/wbe:1"}
  expect: {code: ImageNotFound, cause: "wbe:1", remedy: "registry.rkube.local/web:1"}
  fix: 0
- name: rbac
  container: {}
  # The demo image has no TLS client, so the request with the pod's token comes from outside.
  then: |
    k rollout status deploy/app
    token=$(k exec deploy/app -- cat /var/run/secrets/kubernetes.io/serviceaccount/token)
    server=$(k config view -o 'jsonpath={.clusters[0].cluster.server}')
    curl -sk -H "Authorization: Bearer $token" "$server/api/v1/namespaces/why-rbac/configmaps"
  expect: {code: AccessDenied, cause: list configmaps, remedy: create role}
  fix: 0
- name: service-link
  service: {}
  container: {command: [sh, -c, 'exec httpd -f -p "${APP_PORT:-8080}"']}
  # A pod that started before its node knew the Service lacks the variable.
  then: |
    until k logs deploy/app 2>&1 | grep tcp://; do
      if k exec deploy/app -- sh -c 'test -z "$APP_PORT"'; then k delete pods --all; fi
    done
  expect: {code: ServiceLinkConflict, cause: APP_PORT, remedy: enableServiceLinks}
  fix: 0
- name: key
  container: {env: [{name: GREETING, valueFrom: {configMapKeyRef: {name: settings, key: greting}}}]}
  objects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {greeting: Hello}}]
  expect: {code: KeyNotFound, cause: greting, remedy: greeting}
  fix: 0

# Services
# The remedies for a pod and a Job delete and recreate them.
- name: bare-pod
  ask: pod/single
  objects:
    - {apiVersion: v1, kind: ConfigMap, metadata: {name: settings}}
    - apiVersion: v1
      kind: Pod
      metadata: {name: single}
      spec:
        terminationGracePeriodSeconds: 1
        containers: [{name: main, image: "registry.rkube.local/web:1", envFrom: [{configMapRef: {name: setings}}]}]
  expect: {code: ReferenceNotFound, cause: setings, remedy: settings}
  fix: 0
  broken: k wait pod/single --for=condition=Ready --timeout=1s
- name: job-image
  ask: job/report
  objects:
    - apiVersion: batch/v1
      kind: Job
      metadata: {name: report}
      spec:
        template:
          spec:
            restartPolicy: Never
            containers: [{name: main, image: "registry.rkube.local/wbe:1", command: ["true"]}]
  expect: {code: ImageNotFound, cause: wbe, remedy: "web:1"}
  fix: 0
  broken: k wait job/report --for=condition=Complete --timeout=1s
- name: slow-start
  container:
    command: [sh, -c, "sleep 6; exec httpd -f -p 8080"]
    livenessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, failureThreshold: 2}
  expect: {code: ProbeKillsSlowStart, cause: liveness, remedy: startupProbe}
  fix: 0
- name: liveness-port
  container: {livenessProbe: {httpGet: {port: 80}, periodSeconds: 1}}
  # The sockets can be read only while the container runs.
  then: |
    k wait deploy/app --for 'jsonpath={.status.replicas}=1' --timeout=60s
    k wait pods -l app=app --for 'jsonpath={.status.containerStatuses[0].state.waiting.reason}=CrashLoopBackOff' --timeout=90s
  expect: {code: ProbeWrongPort, cause: "listens on [::]:8080", remedy: port 8080}
  fix: 0
- name: probe-scheme
  container: {readinessProbe: {httpGet: {port: 8080, scheme: HTTPS}, periodSeconds: 1, timeoutSeconds: 30}}
  expect: {code: ProbeFailing, cause: the port serves HTTP, remedy: probe with HTTP}
  fix: 0
- name: probe-path-late
  # The refused connections exhaust the rate limit of events before the first response.
  container:
    command: [sh, -c, "sleep 30; exec httpd -f -p 8080"]
    readinessProbe: {httpGet: {port: 8080, path: /missing}, periodSeconds: 1, timeoutSeconds: 30}
  expect: {code: ProbeWrongPath, cause: status 404, remedy: only check the port}
- name: probe-line
  container: {livenessProbe: {exec: {command: [test -d /www]}, periodSeconds: 1, timeoutSeconds: 30}}
  expect: {code: ProbeFailing, cause: not split at spaces, evidence: never restarts, remedy: in a shell}
  fix: 0
- name: config-directory
  objects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {app.conf: x}}]
  container:
    command: [sh, -c, cat /etc/app.conf && exec web]
    volumeMounts: [{name: settings, mountPath: /etc/app.conf}]
  pod: {volumes: [{name: settings, configMap: {name: settings}}]}
  expect: {code: MountFailed, cause: therefore a directory, remedy: subPath}
  fix: 0
- name: selector
  container: {}
  service: {selector: {app: apo}}
  expect: {code: SelectorMatchesNoPods, cause: app=apo, evidence: deployment/app, remedy: select app=app}
  fix: 0
  broken: k exec deploy/app -- timeout 3 wget -qO- http://app
- name: target-port
  container: {}
  service: {ports: [{port: 80}]}
  expect: {code: TargetPortClosed, cause: 80/TCP, evidence: ":8080/TCP", remedy: targetPort to 8080}
  fix: 0
  broken: k exec deploy/app -- timeout 3 wget -qO- http://app
- name: port-name
  ask: service/app
  container: {ports: [{name: http, containerPort: 8080}]}
  service: {ports: [{port: 80, targetPort: htpp}]}
  expect: {code: TargetPortNotFound, cause: htpp, remedy: targetPort to http}
  fix: 0
- name: protocol
  container: {}
  service: {ports: [{port: 80, targetPort: 8080, protocol: UDP}]}
  expect: {code: TargetPortClosed, cause: 8080/UDP, remedy: protocol to TCP}
  fix: 0
- name: loopback
  container: {env: [{name: PORT, value: "127.0.0.1:8080"}]}
  service: {}
  expect: {code: ListensOnLoopback, cause: 127.0.0.1, remedy: 0.0.0.0}
  fix: 0
  broken: k exec deploy/app -- timeout 3 wget -qO- http://app
- name: broad-selector
  ask: service/app
  container: {}
  client: {env: [{name: PORT, value: "9000"}]}
  service: {selector: {app: null, team: shop}}
  expect: {code: SelectorTooBroad, cause: deployment/client, remedy: add app=app}
  fix: 0
- name: alias
  ask: service/api
  objects:
    - {apiVersion: v1, kind: Service, metadata: {name: api}, spec: {type: ExternalName, externalName: kubernets.default.svc.cluster.local}}
  expect: {code: ExternalNameNotFound, cause: kubernets, remedy: kubernetes.default.svc.cluster.local}
  fix: 0
- name: service-name
  ask: deploy/client
  container: {}
  service: {}
  client: {env: [{name: API_URL, value: "http://apo/v1"}]}
  expect: {code: UnknownHost, cause: apo, remedy: "http://app/v1"}
  fix: 0
- name: headless
  ask: statefulset/db
  objects:
    - apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: db}
      spec:
        serviceName: db
        selector: {matchLabels: {role: db}}
        template:
          metadata: {labels: {role: db}}
          spec: {containers: [{name: main, image: "registry.rkube.local/web:1"}]}
  expect: {code: HeadlessServiceNotFound, cause: db-0.db, remedy: role=db}
  fix: 0
  broken: k exec db-0 -- timeout 3 wget -qO- http://db-0.db:8080
- name: balancer
  ask: service/app
  container: {}
  service: {type: LoadBalancer, ports: [{port: 10250, targetPort: 8080}]}
  expect: {code: LoadBalancerPending, cause: reserved for the kubelet, remedy: use another port}

# Ingresses
- name: backend
  container: {}
  service: {}
  then: k create ingress site --rule 'backend.test/*=ap:80'
  expect: {code: BackendNotFound, cause: service/ap, remedy: "Service, app"}
  fix: 0
  broken: curl -fsm 2 -H host:backend.test http://localhost/
- name: backend-port
  ask: ingress/site
  container: {}
  service: {}
  then: k create ingress site --rule 'port.test/*=app:8080'
  expect: {code: BackendPortNotFound, cause: port 8080, remedy: port 80}
  fix: 0
- name: ingress-class
  container: {}
  service: {}
  then: k create ingress site --class rkub --rule 'class.test/*=app:80'
  expect: {code: IngressClassNotFound, cause: rkub, remedy: the class rkube}
  fix: 0

# NetworkPolicies
- name: dns
  container: {}
  policy: {policyTypes: [Egress], egress: [{to: [{podSelector: {}}]}]}
  expect: {code: PolicyBlocksDns, cause: 53/UDP, evidence: all pods of its namespace, remedy: kube-dns}
  fix: 0
  broken: k exec deploy/app -- timeout 2 nslookup kubernetes.default.svc.cluster.local
- name: proxy
  ask: ingress/site
  container: {}
  service: {}
  policy: {policyTypes: [Ingress]}
  then: k create ingress site --rule 'proxy.test/*=app:80'
  expect: {code: PolicyBlocksProxy, cause: port 8080, remedy: rkube-ingress}
  fix: 0
  broken: curl -fsm 2 -H host:proxy.test http://localhost/
- name: policy-port
  container: {}
  service: {}
  policy: {ingress: [{ports: [{port: 80}]}]}
  expect: {code: PolicyNamesServicePort, cause: "8080", remedy: allow port 8080}
  fix: 0
- name: deny-all
  container: {}
  service: {}
  policy: {policyTypes: [Ingress]}
  expect: {code: PolicyBlocksService, cause: service/app, evidence: allows no ingress, remedy: "8080"}
  fix: 0
- name: peer
  ask: deploy/client
  container: {}
  service: {}
  client: {env: [{name: API_URL, value: "http://app"}]}
  policy: {ingress: [{from: [{podSelector: {matchLabels: {app: cleint}}}]}]}
  expect: {code: PolicySelectorMismatch, cause: app=cleint, remedy: select app=client}
  fix: 0
- name: client
  ask: deploy/client
  container: {}
  service: {}
  client: {env: [{name: API_HOST, value: app}]}
  policy: {ingress: [{from: [{podSelector: {matchLabels: {app: app}}}]}]}
  expect: {code: PolicyBlocksClient, cause: deployment/client to service/app, evidence: API_HOST, remedy: ingress rule}
  fix: 0
  broken: k exec deploy/client -- timeout 3 wget -qO- http://app

# Scheduling
- name: request
  container: {resources: {requests: {cpu: "4000"}}}
  expect: {code: RequestTooLarge, cause: 4000 CPUs, evidence: most free, remedy: lower the cpu request}
  fix: 0
- name: millicores
  container: {resources: {requests: {cpu: "250"}}}
  expect: {code: RequestTooLarge, cause: 250 CPUs, remedy: 250m}
- name: gpu
  container: {resources: {limits: {example.com/gpu: 1}}}
  expect: {code: ResourceNotProvided, cause: example.com/gpu, remedy: device plugin}
  fix: 1
- name: node-selector
  pod: {nodeSelector: {kubernetes.io/os: linxu}}
  expect: {code: NodeSelectorUnmet, cause: linxu, remedy: kubernetes.io/os=linux}
  fix: 0
- name: affinity
  pod:
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostnam, operator: In, values: [node-1]}]}]
  expect: {code: NodeSelectorUnmet, cause: node affinity, remedy: kubernetes.io/hostname=node-1}
  fix: 0
- name: anti-affinity
  replicas: 2
  pod:
    affinity:
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/os, labelSelector: {matchLabels: {app: app}}}
  expect: {code: PodAntiAffinityUnmet, cause: kubernetes.io/os, remedy: --replicas=1}
  fix: 0
- name: spread
  pod:
    topologySpreadConstraints:
      - {topologyKey: example.com/rack, maxSkew: 1, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: app}}}
  expect: {code: TopologySpreadUnmet, cause: example.com/rack, remedy: ScheduleAnyway}
  fix: 0
- name: host-port
  container: {ports: [{containerPort: 8080, hostPort: 18041}]}
  pod: {nodeSelector: {kubernetes.io/hostname: node-1}}
  then: k rollout status deploy/app && k set env deploy/app GREETING=Welcome
  expect: {code: HostPortInUse, cause: 18041/TCP, evidence: why-host-port/app-, remedy: maxSurge}
  fix: 0
- name: scheduler
  pod: {schedulerName: default-sheduler}
  expect: {code: SchedulerNotFound, cause: default-sheduler, remedy: use default-scheduler}
  fix: 0
- name: node-name
  pod: {nodeName: node1}
  expect: {code: NodeNotFound, cause: node1, remedy: node-1}
  fix: 0

# Quotas
- name: quota
  replicas: 2
  container: {resources: {requests: {memory: 40Mi}}}
  objects: [{apiVersion: v1, kind: ResourceQuota, metadata: {name: team}, spec: {hard: {requests.memory: 64Mi}}}]
  expect: {code: QuotaExceeded, cause: resourcequota/team, evidence: 40Mi of 64Mi, remedy: requests.memory=80Mi}
  fix: 0
- name: quota-limit
  container: {resources: {limits: {memory: 1Gi}}}
  objects: [{apiVersion: v1, kind: ResourceQuota, metadata: {name: team}, spec: {hard: {limits.memory: 64Mi}}}]
  expect: {code: QuotaExceeded, cause: limits.memory, remedy: memory limit to 64Mi}
  fix: 0
- name: surge
  container: {}
  objects: [{apiVersion: v1, kind: ResourceQuota, metadata: {name: team}, spec: {hard: {pods: 1}}}]
  then: k rollout status deploy/app && k set env deploy/app GREETING=Welcome
  expect: {code: QuotaExceeded, cause: rollout, remedy: maxSurge}
  fix: 0
- name: quota-requests
  container: {}
  objects: [{apiVersion: v1, kind: ResourceQuota, metadata: {name: team}, spec: {hard: {limits.memory: 1Gi}}}]
  expect: {code: QuotaRequiresResources, cause: limits.memory, remedy: 256Mi}
  fix: 0
- name: limit-range
  container: {resources: {limits: {memory: 1Gi}}}
  objects: [{apiVersion: v1, kind: LimitRange, metadata: {name: small}, spec: {limits: [{type: Container, max: {memory: 64Mi}}]}}]
  expect: {code: LimitRangeViolated, cause: limitrange/small, remedy: 64Mi}
  fix: 0
- name: default-limit
  container: {resources: {requests: {memory: 48Mi}}}
  objects: [{apiVersion: v1, kind: LimitRange, metadata: {name: small}, spec: {limits: [{type: Container, default: {memory: 32Mi}}]}}]
  expect: {code: LimitRangeViolated, cause: default limit, remedy: limit of 48Mi}
  fix: 0

# Claims
- name: storage-class
  claim: {storageClassName: locl}
  expect: {code: StorageClassNotFound, cause: locl, remedy: the class local}
  fix: 0
- name: access-mode
  claim: {accessModes: [ReadWriteMany]}
  expect: {code: AccessModeUnsupported, cause: ReadWriteMany, remedy: ReadWriteOnce}
  fix: 0
- name: claim-size
  ask: pvc/data
  claim: {resources: {requests: {storage: 900Ti}}}
  expect: {code: ClaimTooLarge, cause: free for volumes, remedy: recreate the claim}
- name: claim-in-use
  ask: pvc/data
  claim: {}
  then: k rollout status deploy/app && k exec deploy/app -- touch /data/kept && k delete pvc data --wait=false
  expect: {code: ClaimInUse, cause: pod/app-, remedy: Retain}
  fix: 0
  broken: test -z "$(k get pvc data -o 'jsonpath={.metadata.deletionTimestamp}')" && k exec deploy/app -- ls /data/kept
- name: claim-deleted
  claim: {}
  then: |
    k rollout status deploy/app && k exec deploy/app -- touch /data/kept
    k patch pv "$(k get pvc data -o 'jsonpath={.spec.volumeName}')" -p '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'
    k delete pvc data --wait=false && k delete pods --all
  expect: {code: ReferenceNotFound, cause: persistentvolumeclaim/data, evidence: its data is still in volume, remedy: undo}
  fix: 0
  broken: k exec deploy/app -- ls /data/kept
- name: volume-full
  ask: pvc/data
  claim: {}
  container: {command: [sh, -c, "dd if=/dev/zero of=/data/journal bs=1M count=20 && exec web"]}
  expect: {code: VolumeFull, cause: full at 16Mi, remedy: 32Mi}
- name: volume-lock
  claim: {}
  container:
    command: [sh, -c, 'mkdir /data/lock || { echo database is locked; exit 1; }; trap "rmdir /data/lock; exit" TERM; web & wait']
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
  then: k rollout status deploy/app && k set env deploy/app GREETING=Welcome
  expect: {code: VolumeSharedInRollout, cause: same volume, evidence: reports a lock, remedy: Recreate}
- name: volume-exclusive
  claim: {accessModes: [ReadWriteOncePod]}
  then: k rollout status deploy/app && k set env deploy/app GREETING=Welcome
  expect: {code: VolumeSharedInRollout, cause: same volume, evidence: ReadWriteOncePod, remedy: Recreate}
  fix: 0

# Autoscalers, resizes, budgets and bindings
- name: no-requests
  container: {}
  then: k autoscale deploy/app --max 3 --cpu-percent 80
  expect: {code: AutoscalerWithoutRequests, cause: no cpu request, remedy: 100m}
  fix: 0
- name: scale-target
  container: {resources: {requests: {cpu: 10m}}}
  objects:
    - apiVersion: autoscaling/v2
      kind: HorizontalPodAutoscaler
      metadata: {name: app}
      spec: {minReplicas: 1, maxReplicas: 1, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: appp}}
  expect: {code: ScaleTargetNotFound, cause: deployment/appp, remedy: deployment/app}
  fix: 0
- name: resize
  container: {resources: {requests: {cpu: 10m}}}
  # The other Deployment keeps the pod from getting all CPUs of the node.
  pod: {nodeSelector: {kubernetes.io/hostname: node-2}}
  client: {resources: {requests: {cpu: 10m}}}
  then: |
    k rollout status deploy/app && k rollout status deploy/client
    cpus=$(k get node node-2 -o 'jsonpath={.status.allocatable.cpu}')
    k patch $(k get pod -l app=app -o name) --subresource resize \
      -p '{"spec": {"containers": [{"name": "main", "resources": {"requests": {"cpu": "'$cpus'"}}}]}}'
  alone: true
  expect: {code: ResizeStuck, cause: node-2, evidence: PodResizePending=True, remedy: --subresource=resize}
  fix: 0
- name: budget
  ask: ""
  container: {}
  then: k create pdb app --selector app=app --min-available 1
  expect: {code: BudgetBlocksEvictions, cause: minAvailable is 1, remedy: maxUnavailable}
  fix: 0
- name: role
  ask: rolebinding/readers
  then: k create rolebinding readers --clusterrole veiw --user ann
  expect: {code: RoleNotFound, cause: clusterrole/veiw, remedy: clusterrole/view}
  fix: 0

# Faults that would affect the others
- name: taint
  alone: true
  # The command fails if the node changes at the same time.
  first: for attempt in 1 2 3; do k taint node node-3 dedicated=batch:NoSchedule && break; done
  pod: {nodeSelector: {kubernetes.io/hostname: node-3}}
  expect: {code: TaintNotTolerated, cause: "dedicated=batch:NoSchedule", remedy: tolerations}
  fix: 0
  finally: k taint node node-3 dedicated- || k taint node node-3 dedicated-
- name: cordon
  alone: true
  first: k cordon node-1
  pod: {nodeSelector: {kubernetes.io/hostname: node-1}}
  expect: {code: NodeCordoned, cause: node-1 is cordoned, remedy: uncordon node-1}
  fix: 0
  finally: k uncordon node-1
- name: webhook
  alone: true
  ask: validatingwebhookconfiguration/why
  objects:
    - apiVersion: admissionregistration.k8s.io/v1
      kind: ValidatingWebhookConfiguration
      metadata: {name: why}
      webhooks:
        - name: check.example.com
          admissionReviewVersions: [v1]
          sideEffects: None
          clientConfig: {service: {namespace: why-webhook, name: checker}}
          rules: [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [widgets]}]
  expect: {code: WebhookUnreachable, cause: why-webhook/checker does not exist, remedy: delete}
  fix: 0
  finally: k delete validatingwebhookconfiguration why --ignore-not-found
- name: api-service
  alone: true
  ask: apiservice/v1.why.example.com
  objects:
    - apiVersion: apiregistration.k8s.io/v1
      kind: APIService
      metadata: {name: v1.why.example.com}
      spec:
        {group: why.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1, service: {namespace: why-api-service, name: api}}
  expect: {code: ApiServiceUnavailable, cause: why-api-service/api does not exist, remedy: delete}
  fix: 0
  finally: k delete apiservice v1.why.example.com --ignore-not-found
