# Deploys the test driver like any CSI driver: a DaemonSet for the node plugin, and a Deployment and RBAC rules
# for the controller plugin. PROGRAM and POOL are host paths, and NAMESPACE is the driver's namespace.
# The binary loads its shared libraries from the host.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: dirs.test.rkube.io
spec:
  attachRequired: true
  podInfoOnMount: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent, Ephemeral]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: dirs
provisioner: dirs.test.rkube.io
allowVolumeExpansion: true
volumeBindingMode: Immediate
parameters:
  kind: directory
  csi.storage.k8s.io/provisioner-secret-name: dirs
  csi.storage.k8s.io/provisioner-secret-namespace: NAMESPACE
  csi.storage.k8s.io/controller-publish-secret-name: dirs
  csi.storage.k8s.io/controller-publish-secret-namespace: NAMESPACE
  csi.storage.k8s.io/node-stage-secret-name: dirs
  csi.storage.k8s.io/node-stage-secret-namespace: NAMESPACE
  csi.storage.k8s.io/controller-expand-secret-name: dirs
  csi.storage.k8s.io/controller-expand-secret-namespace: NAMESPACE
---
apiVersion: v1
kind: Secret
metadata:
  name: dirs
  namespace: NAMESPACE
stringData:
  password: open sesame
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: dirs
  namespace: NAMESPACE
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: dirs
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [get]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, patch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch, patch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments/status], verbs: [patch]}
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots, volumesnapshotclasses]
    verbs: [get, list, watch, patch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots/status, volumesnapshotcontents/status]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: dirs
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: dirs}
subjects:
  - {kind: ServiceAccount, name: dirs, namespace: NAMESPACE}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: dirs-controller
  namespace: NAMESPACE
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app: dirs-controller}}
  template:
    metadata: {labels: {app: dirs-controller}}
    spec:
      serviceAccountName: dirs
      terminationGracePeriodSeconds: 0
      containers:
        - name: driver
          image: registry.rkube.local/web:1
          command: [/driver, --attach, --pool, /pool, --endpoint, /csi/csi.sock, controller]
          env:
            - {name: RKUBE_TEST_DRIVER, value: "yes"}
            - {name: PATH, value: "/usr/sbin:/usr/bin:/bin"}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: program, mountPath: /driver}
            - {name: pool, mountPath: /pool}
            - {name: usr, mountPath: /usr, readOnly: true}
            - {name: lib, mountPath: /lib, readOnly: true}
            - {name: lib64, mountPath: /lib64, readOnly: true}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: program, hostPath: {path: PROGRAM, type: File}}
        - {name: pool, hostPath: {path: POOL, type: Directory}}
        - {name: usr, hostPath: {path: /usr}}
        - {name: lib, hostPath: {path: /lib}}
        - {name: lib64, hostPath: {path: /lib64}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: dirs-node
  namespace: NAMESPACE
spec:
  selector: {matchLabels: {app: dirs-node}}
  template:
    metadata: {labels: {app: dirs-node}}
    spec:
      terminationGracePeriodSeconds: 0
      tolerations: [{operator: Exists}]
      containers:
        - name: driver
          image: registry.rkube.local/web:1
          command:
            - /driver
            - --attach
            - --pool=/pool
            - --endpoint=/csi/csi.sock
            - node
            - --kubelet-registration-path=/var/lib/kubelet/plugins/dirs.test.rkube.io/csi.sock
            - --registration=/registration/dirs.test.rkube.io-reg.sock
          securityContext: {privileged: true}
          env:
            - {name: RKUBE_TEST_DRIVER, value: "yes"}
            - {name: PATH, value: "/usr/sbin:/usr/bin:/bin"}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: devices, mountPath: /dev}
            - {name: program, mountPath: /driver}
            - {name: pool, mountPath: /pool}
            - {name: usr, mountPath: /usr, readOnly: true}
            - {name: lib, mountPath: /lib, readOnly: true}
            - {name: lib64, mountPath: /lib64, readOnly: true}
      volumes:
        - name: socket
          hostPath: {path: /var/lib/kubelet/plugins/dirs.test.rkube.io, type: DirectoryOrCreate}
        - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
        - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
        - {name: devices, hostPath: {path: /dev, type: Directory}}
        - {name: program, hostPath: {path: PROGRAM, type: File}}
        - {name: pool, hostPath: {path: POOL, type: Directory}}
        - {name: usr, hostPath: {path: /usr}}
        - {name: lib, hostPath: {path: /lib}}
        - {name: lib64, hostPath: {path: /lib64}}
