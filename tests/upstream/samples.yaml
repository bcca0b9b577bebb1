# Valid objects that the differential test starts from. A sample without a name gets a generated one.
# Samples of one kind use alternatives at the same paths, so that the test swaps them.

# Created on both servers before the test.
definitions:
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: ovens.example.test}
  spec:
    group: example.test
    scope: Namespaced
    names: {kind: Oven, plural: ovens}
    versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
        scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              x-kubernetes-validations: [{rule: "!has(self.replicas) || self.replicas < 9"}]
              properties:
                replicas: {type: integer, minimum: 0}
                mode: {type: string, enum: [Bake, Grill], default: Bake}
                light: {type: boolean}
                note: {type: string, nullable: true}
                ratio: {type: number}
                port: {x-kubernetes-int-or-string: true}
                timer:
                  type: object
                  required: [minutes]
                  properties: {minutes: {type: integer}, bell: {type: boolean, default: true}}
                door: {type: object, x-kubernetes-map-type: atomic, properties: {open: {type: boolean}, side: {type: string}}}
                steps: {type: array, items: {type: string}}
                tags: {type: array, x-kubernetes-list-type: set, items: {type: string}}
                trays:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name, level]
                  items:
                    type: object
                    required: [name]
                    properties: {name: {type: string}, level: {type: integer, default: 1}, food: {type: string}}
                zones:
                  type: object
                  additionalProperties: {type: object, properties: {heat: {type: integer, default: 180}, fan: {type: boolean}}}
                extra: {type: object, x-kubernetes-preserve-unknown-fields: true}
                template: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
            status:
              type: object
              default: {observedGeneration: -1}
              properties: {observedGeneration: {type: integer}, replicas: {type: integer}, phase: {type: string}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: notes.example.test}
  spec:
    group: example.test
    scope: Cluster
    names: {kind: Note, plural: notes}
    versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}

parts:
- &meta
  labels: {app: web, tier: front}
  annotations: {example.test/note: text}
  finalizers: [example.test/one, example.test/two]
  ownerReferences: [{apiVersion: v1, kind: Node, name: owner, uid: "1", controller: true}]
- &selector {matchLabels: {app: web}}
- &expressions {matchExpressions: [{key: app, operator: In, values: [web, db]}]}
- &nodes {nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a]}]}]}
- &time "2001-01-01T00:00:00Z"
- &conditions [{type: Ready, status: "True", reason: Done, message: text, lastTransitionTime: *time}]
- &claim {accessModes: [ReadWriteOnce], storageClassName: fast, resources: {requests: {storage: 1Gi}}}
- &small
  metadata: {labels: {app: web}}
  spec:
    containers:
    - {name: main, image: "web:1", args: [-v], env: [{name: DEBUG, value: "1"}], livenessProbe: {httpGet: {path: /, port: 80}}}
- &once
  spec:
    restartPolicy: Never
    containers: [{name: main, image: "web:1", resources: {requests: {cpu: 100m}}}]
- &server
  containers:
  - name: main
    image: "web:1"
    command: [serve]
    ports: [{name: http, containerPort: 80}, {name: dns, containerPort: 53, protocol: UDP}]
    env:
    - {name: MODE, value: fast}
    - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}
    - {name: KEY, valueFrom: {secretKeyRef: {name: keys, key: key}}}
    envFrom: [{configMapRef: {name: settings}, prefix: APP_}]
    resources: {requests: {cpu: "0.5", memory: 64Mi}, limits: {cpu: 1, memory: 128Mi}}
    livenessProbe: {httpGet: {path: /live, port: http, httpHeaders: [{name: X-Probe, value: "1"}]}, periodSeconds: 5}
    readinessProbe: {tcpSocket: {port: 80}}
    lifecycle: {preStop: {sleep: {seconds: 5}}}
    securityContext: {runAsUser: 1000, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /etc/app, subPath: app, readOnly: true}]
  - {name: helper, image: helper}
  volumes:
  - {name: data, emptyDir: {sizeLimit: 1Gi}}
  - {name: config, configMap: {name: settings, items: [{key: app, path: app}]}}
  securityContext: {fsGroup: 2000, seccompProfile: {type: RuntimeDefault}}
  serviceAccountName: default
  imagePullSecrets: [{name: registry}]
- &storage
  initContainers: [{name: init, image: "init:1", restartPolicy: Always, startupProbe: {grpc: {port: 9000}}}]
  containers:
  - name: main
    image: "web:2"
    env:
    - {name: MODE, valueFrom: {configMapKeyRef: {name: settings, key: mode, optional: true}}}
    - {name: FILE, valueFrom: {fileKeyRef: {volumeName: scratch, path: env, key: FILE, optional: true}}}
    envFrom: [{secretRef: {name: keys}}]
    livenessProbe: {exec: {command: [check]}}
    readinessProbe: {httpGet: {port: 443, scheme: HTTPS}}
    lifecycle: {postStart: {exec: {command: [warm]}}, preStop: {httpGet: {port: 80}}}
    resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]
    securityContext: {privileged: true, appArmorProfile: {type: Localhost, localhostProfile: app}}
    volumeMounts: [{name: data, mountPath: /data, mountPropagation: HostToContainer}]
    volumeDevices: [{name: block, devicePath: /dev/block}]
  volumes:
  - {name: data, hostPath: {path: /srv}}
  - {name: config, secret: {secretName: keys, defaultMode: 256}}
  - {name: scratch, emptyDir: {medium: Memory}}
  - {name: block, persistentVolumeClaim: {claimName: block}}
  - {name: temporary, ephemeral: {volumeClaimTemplate: {spec: *claim}}}
  - {name: share, nfs: {server: nfs.example.test, path: /share}}
  - {name: driver, csi: {driver: csi.example.test, volumeAttributes: {size: small}}}
  - {name: model, image: {reference: "model:1"}}
  - name: info
    projected:
      sources:
      - {serviceAccountToken: {path: token}}
      - {downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}}
      - {secret: {name: keys, items: [{key: key, path: key}]}}
- &placed
  containers:
  - name: main
    image: "web:1"
    ports: [{containerPort: 80, hostPort: 80}]
    resources: {claims: [{name: gpu}], limits: {example.test/widget: 1}}
    restartPolicy: Never
    restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [42]}}]
  resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]
  resources: {limits: {memory: 1Gi}}
  nodeSelector: {disk: ssd}
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution: *nodes
      preferredDuringSchedulingIgnoredDuringExecution: [{weight: 5, preference: {matchFields: [{key: metadata.name, operator: In, values: [one]}]}}]
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: *selector, namespaces: [other]}]
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution: [{weight: 9, podAffinityTerm: {topologyKey: host, labelSelector: *expressions}}]
  tolerations: [{key: spot, operator: Exists, effect: NoExecute, tolerationSeconds: 9}, {key: team, value: web}]
  topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: *selector}]
  schedulingGates: [{name: example.test/hold}]
  readinessGates: [{conditionType: example.test/ready}]
  hostname: web
  subdomain: all
  hostAliases: [{ip: 192.0.2.1, hostnames: [db]}]
  dnsPolicy: None
  dnsConfig: {nameservers: [192.0.2.53], searches: [_ldap._tcp.example.test], options: [{name: ndots, value: "2"}]}
  securityContext: {sysctls: [{name: net.ipv4.tcp_syncookies, value: "1"}], supplementalGroups: [5]}
  os: {name: linux}
- &rules [{apiGroups: [example.test], apiVersions: [v1], operations: [CREATE], resources: [widgets]}]
- &devices
  requests:
  - {name: one, exactly: {deviceClassName: gpu, selectors: [{cel: {expression: "true"}}], tolerations: [{key: old, operator: Exists}]}}
  - {name: two, firstAvailable: [{name: big, deviceClassName: gpu, count: 2}]}
  constraints: [{requests: [one], matchAttribute: example.test/numa}]
  config: [{requests: [one], opaque: {driver: example.test, parameters: {mode: fast}}}]
- &subjects [{kind: User, name: one}, {kind: ServiceAccount, name: two, namespace: default}, {kind: Group, name: three}]

samples:
- {apiVersion: example.test/v1, kind: Note, metadata: *meta, spec: {text: one, list: [1, {a: b}], nested: {deep: {flag: true}}}, status: {read: true}}
- apiVersion: example.test/v1
  kind: Oven
  metadata: {labels: {app: web}}
  spec: {replicas: 1, light: true, note: text, ratio: 0.5, port: 80, timer: {minutes: 5}, door: {open: true, side: left}, steps: [heat, wait]}
  status: {observedGeneration: 1, replicas: 1, phase: Hot}
- apiVersion: example.test/v1
  kind: Oven
  spec:
    mode: Grill
    port: http
    tags: [one, two]
    trays: [{name: top, food: bread}, {name: bottom, level: 2}]
    zones: {left: {fan: true}, right: {heat: 200}}
    extra: {nested: {key: value}, list: [1]}
    template: {apiVersion: v1, kind: ConfigMap, metadata: {name: inner, labels: {a: b}}, data: {key: value}}

- {apiVersion: v1, kind: ConfigMap, metadata: *meta, data: {one: "1", two: "2"}, binaryData: {bytes: AAEC}}
- {apiVersion: v1, kind: Secret, data: {one: MQ==}, stringData: {two: "2"}}
- {apiVersion: v1, kind: Secret, type: kubernetes.io/tls, data: {tls.crt: MQ==, tls.key: Mg==}}
- {apiVersion: v1, kind: ServiceAccount, secrets: [{name: one}], imagePullSecrets: [{name: two}], automountServiceAccountToken: true}
- {apiVersion: v1, kind: Namespace, metadata: {labels: {team: web}}, spec: {finalizers: [example.test/one]}, status: {phase: Active, conditions: *conditions}}
- apiVersion: v1
  kind: Pod
  metadata: {labels: {app: web}}
  spec: *server
  status:
    phase: Running
    conditions: *conditions
    hostIP: 192.0.2.1
    hostIPs: [{ip: 192.0.2.1}]
    podIP: 10.42.0.5
    podIPs: [{ip: 10.42.0.5}]
    startTime: *time
    containerStatuses: [{name: main, image: "web:1", imageID: id, ready: true, restartCount: 1, state: {running: {startedAt: *time}}}]
- {apiVersion: v1, kind: Pod, spec: *storage}
- {apiVersion: v1, kind: Pod, spec: *placed}
- {apiVersion: v1, kind: PodTemplate, template: {metadata: {labels: {app: web}}, spec: *server}}
- {apiVersion: v1, kind: PodTemplate, template: {spec: *storage}}
- {apiVersion: v1, kind: PodTemplate, template: {spec: *placed}}
- {apiVersion: v1, kind: ReplicationController, spec: {replicas: 2, selector: {app: web}, template: *small}, status: {replicas: 2, readyReplicas: 1}}
- apiVersion: v1
  kind: Service
  spec:
    selector: {app: web}
    ports: [{name: http, port: 80, targetPort: http}, {name: dns, port: 53, protocol: UDP, appProtocol: dns}]
    sessionAffinity: ClientIP
    externalIPs: [192.0.2.9]
- {apiVersion: v1, kind: Service, spec: {clusterIP: None, selector: {app: db}, publishNotReadyAddresses: true, ports: [{port: 5432}]}}
- {apiVersion: v1, kind: Service, spec: {type: ExternalName, externalName: db.example.test}}
- {apiVersion: v1, kind: Service, spec: {type: NodePort, ports: [{name: http, port: 80}], trafficDistribution: PreferClose}}
- apiVersion: v1
  kind: Service
  spec: {type: LoadBalancer, externalTrafficPolicy: Local, loadBalancerSourceRanges: [192.0.2.0/24], ports: [{name: http, port: 80}]}
  status: {loadBalancer: {ingress: [{ip: 192.0.2.8}, {hostname: lb.example.test}]}, conditions: *conditions}
- apiVersion: v1
  kind: Endpoints
  subsets:
  - addresses: [{ip: 10.42.0.5, hostname: one, nodeName: one, targetRef: {kind: Pod, name: one}}]
    notReadyAddresses: [{ip: 10.42.0.6}]
    ports: [{name: http, port: 80}]
- {apiVersion: v1, kind: Event, involvedObject: {kind: Pod, namespace: events, name: one}, reason: Started, message: text, type: Normal, count: 2, source: {component: kubelet}, firstTimestamp: *time}
- apiVersion: v1
  kind: LimitRange
  spec:
    limits:
    - {type: Container, min: {cpu: 10m}, max: {cpu: "2"}, default: {cpu: "1"}, defaultRequest: {cpu: 500m}, maxLimitRequestRatio: {cpu: "4"}}
    - {type: PersistentVolumeClaim, max: {storage: 9Gi}}
- apiVersion: v1
  kind: ResourceQuota
  spec: {hard: {pods: "5", requests.cpu: "2"}, scopes: [NotTerminating], scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [high]}]}}
  status: {hard: {pods: "5"}, used: {pods: "1"}}
- apiVersion: v1
  kind: Node
  spec: {providerID: "test://one", unschedulable: true, taints: [{key: spot, value: "1", effect: NoSchedule}]}
  status:
    capacity: {cpu: "2", pods: "110"}
    conditions: *conditions
    addresses: [{type: InternalIP, address: 192.0.2.1}]
    daemonEndpoints: {kubeletEndpoint: {Port: 10250}}
    nodeInfo: {architecture: amd64}
    images: [{names: ["web:1"], sizeBytes: 9}]
- apiVersion: v1
  kind: PersistentVolumeClaim
  spec: *claim
  status: {phase: Bound, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  spec: {accessModes: [ReadWriteMany], volumeMode: Block, selector: *selector, resources: {requests: {storage: 2Gi}}, dataSource: {kind: PersistentVolumeClaim, name: origin}}
- apiVersion: v1
  kind: PersistentVolume
  spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], local: {path: /srv}, nodeAffinity: {required: *nodes}, claimRef: {namespace: default, name: data}}
  status: {phase: Available}
- apiVersion: v1
  kind: PersistentVolume
  spec:
    capacity: {storage: 2Gi}
    accessModes: [ReadWriteMany]
    mountOptions: [ro]
    csi: {driver: csi.example.test, volumeHandle: one, nodeStageSecretRef: {namespace: default, name: keys}}

- apiVersion: apps/v1
  kind: Deployment
  metadata: {labels: {app: web}, annotations: {note: text}}
  spec: {replicas: 2, selector: *selector, strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 10%}}, template: *small}
  status: {observedGeneration: 1, replicas: 2, readyReplicas: 1, conditions: *conditions}
- {apiVersion: apps/v1, kind: Deployment, spec: {selector: *selector, strategy: {type: Recreate}, template: {metadata: {labels: {app: web}}, spec: *server}}}
- {apiVersion: apps/v1, kind: ReplicaSet, spec: {replicas: 2, selector: *expressions, template: *small}, status: {replicas: 2, readyReplicas: 1}}
- apiVersion: apps/v1
  kind: DaemonSet
  spec: {selector: *selector, updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}, template: *small}
  status: {currentNumberScheduled: 1, desiredNumberScheduled: 1, numberReady: 1}
- {apiVersion: apps/v1, kind: DaemonSet, spec: {selector: *selector, updateStrategy: {type: OnDelete}, template: *small}}
- apiVersion: apps/v1
  kind: StatefulSet
  spec:
    replicas: 2
    serviceName: web
    selector: *selector
    updateStrategy: {type: RollingUpdate}
    template: *small
    volumeClaimTemplates: [{metadata: {name: data}, spec: *claim}]
  status: {replicas: 2, readyReplicas: 1, currentRevision: one}
- apiVersion: apps/v1
  kind: StatefulSet
  spec:
    selector: *selector
    updateStrategy: {rollingUpdate: {partition: 1}}
    ordinals: {start: 1}
    persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
    template: *small
- {apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {spec: {replicas: 1}}}
- apiVersion: batch/v1
  kind: Job
  spec:
    completions: 3
    parallelism: 2
    completionMode: Indexed
    backoffLimitPerIndex: 1
    podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {operator: In, values: [42]}}, {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}]}
    successPolicy: {rules: [{succeededCount: 2}]}
    template: *once
  status: {active: 1, succeeded: 1, completedIndexes: "0", startTime: *time}
- {apiVersion: batch/v1, kind: Job, spec: {suspend: true, activeDeadlineSeconds: 60, ttlSecondsAfterFinished: 9, template: *once}}
- apiVersion: batch/v1
  kind: CronJob
  spec: {schedule: "0 * * * *", timeZone: Etc/UTC, concurrencyPolicy: Forbid, jobTemplate: {metadata: {labels: {app: web}}, spec: {backoffLimit: 2, template: *once}}}
  status: {active: [{kind: Job, name: one}], lastScheduleTime: *time}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
    minReplicas: 2
    maxReplicas: 5
    metrics:
    - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 60}}}
    - {type: External, external: {metric: {name: queue, selector: *selector}, target: {type: Value, value: "5"}}}
    behavior: {scaleDown: {stabilizationWindowSeconds: 60, policies: [{type: Pods, value: 1, periodSeconds: 30}]}}
  status: {currentReplicas: 2, desiredReplicas: 3}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: db}
    maxReplicas: 3
    metrics:
    - {type: Pods, pods: {metric: {name: load}, target: {type: AverageValue, averageValue: "1"}}}
    - {type: Object, object: {describedObject: {kind: Service, name: db}, metric: {name: load}, target: {type: Value, value: "9"}}}
- apiVersion: autoscaling/v1
  kind: HorizontalPodAutoscaler
  spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, maxReplicas: 5, targetCPUUtilizationPercentage: 60}
  status: {currentReplicas: 2, desiredReplicas: 3}
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  spec: {minAvailable: 1, selector: *selector}
  status: {currentHealthy: 1, desiredHealthy: 1, expectedPods: 1, conditions: *conditions}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {maxUnavailable: 20%, selector: *expressions}}

- apiVersion: networking.k8s.io/v1
  kind: Ingress
  spec:
    ingressClassName: web
    defaultBackend: {resource: {apiGroup: example.test, kind: Bucket, name: files}}
    tls: [{hosts: [web.example.test], secretName: keys}]
    rules: [{host: web.example.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
  status: {loadBalancer: {ingress: [{ip: 192.0.2.8}]}}
- {apiVersion: networking.k8s.io/v1, kind: Ingress, spec: {defaultBackend: {service: {name: web, port: {name: http}}}}}
- {apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: example.test/proxy, parameters: {apiGroup: example.test, kind: Settings, name: one}}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  spec:
    podSelector: *selector
    ingress: [{from: [{podSelector: *expressions, namespaceSelector: {}}], ports: [{port: http}]}]
    egress: [{to: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.0/28]}}], ports: [{port: 50, endPort: 60, protocol: UDP}]}]
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, spec: {podSelector: {}, policyTypes: [Ingress], ingress: []}}
- {apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: "2001:db8::1:the-name"}, spec: {parentRef: {group: example.test, resource: widgets, namespace: default, name: one}}}
- {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: ["2001:db8:1::/112"]}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  addressType: IPv4
  endpoints: [{addresses: [10.42.0.5], conditions: {ready: true}, hostname: one, nodeName: one, zone: a, hints: {forZones: [{name: a}]}}]
  ports: [{name: http, port: 80}]

- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: [{apiGroups: [""], resources: [pods], resourceNames: [one], verbs: [get, list]}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: [{nonResourceURLs: [/healthz], verbs: [get]}], aggregationRule: {clusterRoleSelectors: [*selector]}}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, roleRef: {kind: Role, name: reader}, subjects: *subjects}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: reader}, subjects: *subjects}
- apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  spec:
    signerName: example.test/signer
    expirationSeconds: 3600
    usages: [client auth]
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHUU1FUUNBUUF3RVRFUE1BMEdBMVVFQXd3R2MyRnRjR3hsTUNvd0JRWURLMlZ3QXlFQUg2QzlIYmxFQ014aQoyRzF0d1dJMnJaQ1FHSGdseGREL0t4aVYrVGdrYTdPZ0FEQUZCZ01yWlhBRFFRREhuRjVuNUJxK0tZRTlEK1o4CmR2MzRoSUZqWWJtUDlpTm9Da1g5Ti9HTTVJOUlBQnBRWHloK292aWV3QWhzZG16RDBqbFFRSFd2d21wdVVaTkEKSXpFSAotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K
- {apiVersion: coordination.k8s.io/v1, kind: Lease, spec: {holderIdentity: one, leaseDurationSeconds: 15, leaseTransitions: 1, renewTime: "2001-01-01T00:00:00.000001Z"}}
- apiVersion: events.k8s.io/v1
  kind: Event
  eventTime: "2001-01-01T00:00:00.000001Z"
  reportingController: example.test/controller
  reportingInstance: one
  action: Start
  reason: Started
  note: text
  type: Normal
  regarding: {kind: Pod, namespace: events, name: one}
  series: {count: 2, lastObservedTime: "2001-01-01T00:00:01.000001Z"}
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, value: 5, description: text}
- apiVersion: node.k8s.io/v1
  kind: RuntimeClass
  handler: runc
  overhead: {podFixed: {cpu: 10m}}
  scheduling: {nodeSelector: {disk: ssd}, tolerations: [{key: spot, operator: Exists}]}

- apiVersion: storage.k8s.io/v1
  kind: StorageClass
  provisioner: csi.example.test
  parameters: {speed: fast}
  mountOptions: [ro]
  allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a]}]}]
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {attachRequired: false, fsGroupPolicy: File, volumeLifecycleModes: [Ephemeral], tokenRequests: [{audience: one, expirationSeconds: 600}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: [{name: csi.example.test, nodeID: one, topologyKeys: [example.test/zone], allocatable: {count: 5}}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: fast, capacity: 9Gi, nodeTopology: *selector}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  spec: {attacher: csi.example.test, nodeName: one, source: {persistentVolumeName: data}}
  status: {attached: true, attachmentMetadata: {device: sda}, attachError: {message: text, time: *time}}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: csi.example.test, parameters: {iops: "5"}}
- {apiVersion: resource.k8s.io/v1, kind: DeviceClass, spec: {selectors: [{cel: {expression: "true"}}], config: [{opaque: {driver: example.test, parameters: {mode: fast}}}]}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {metadata: {labels: {app: web}}, spec: {devices: *devices}}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  spec: {devices: *devices}
  status:
    allocation: {devices: {results: [{request: one, driver: example.test, pool: one, device: gpu}]}}
    reservedFor: [{resource: pods, name: one, uid: "1"}]
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  spec:
    driver: example.test
    nodeName: one
    pool: {name: one, generation: 1, resourceSliceCount: 1}
    devices: [{name: gpu, attributes: {model: {string: big}}, capacity: {memory: {value: 8Gi}}}]

- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  webhooks:
  - name: one.example.test
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {service: {namespace: default, name: hook, path: /check}, caBundle: MQ==}
    rules: *rules
    namespaceSelector: *selector
    matchConditions: [{name: all, expression: "true"}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  webhooks: [{name: one.example.test, admissionReviewVersions: [v1], sideEffects: None, clientConfig: {url: "https://127.0.0.1:1/"}, rules: *rules}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  spec:
    paramKind: {apiVersion: v1, kind: ConfigMap}
    matchConstraints: {resourceRules: *rules}
    variables: [{name: limit, expression: "5"}]
    validations: [{expression: "true", message: text, reason: Invalid}]
    auditAnnotations: [{key: seen, valueExpression: "'yes'"}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  spec: {policyName: absent, validationActions: [Deny], paramRef: {name: one, parameterNotFoundAction: Deny}, matchResources: {resourceRules: *rules}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.the-name.test}
  spec:
    group: the-name.test
    scope: Namespaced
    names: {kind: Widget, plural: widgets, shortNames: [wd]}
    versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns: [{name: Size, type: integer, jsonPath: .size}]
      schema: {openAPIV3Schema: {type: object, properties: {size: {type: integer, default: 1}}}}
- {apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.the-name.test}, spec: {group: the-name.test, version: v1, groupPriorityMinimum: 100, versionPriority: 10}}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: FlowSchema
  spec:
    priorityLevelConfiguration: {name: absent}
    distinguisherMethod: {type: ByUser}
    rules:
    - subjects: [{kind: User, user: {name: one}}]
      resourceRules: [{verbs: [get], apiGroups: [""], resources: [pods], namespaces: [default]}]
      nonResourceRules: [{verbs: [get], nonResourceURLs: [/healthz]}]
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: PriorityLevelConfiguration
  spec: {type: Limited, limited: {nominalConcurrencyShares: 5, limitResponse: {type: Queue, queuing: {queues: 16, handSize: 4}}}}
