apiVersion: v1
kind: ConfigMap
metadata: {name: kept, labels: {of: release}}
data: {first: one, text: "Grün\n"}
binaryData: {bytes: AAH/}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: deleted}
---
apiVersion: v1
kind: Secret
metadata: {name: kept}
stringData: {password: "s3cret"}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: kept}
spec:
  selector: {matchLabels: {app: kept}}
  template:
    metadata: {labels: {app: kept}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: registry.rkube.local/web:1
          # Releases that did not canonicalize quantities stored these values as written.
          resources: {requests: {cpu: 0.05, memory: 16000000}}
---
apiVersion: v1
kind: Service
metadata: {name: kept}
spec: {selector: {app: kept}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: boats.example.org}
spec:
  group: example.org
  names: {kind: Boat, plural: boats}
  scope: Namespaced
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties: {spec: {type: object, properties: {length: {type: integer}}}}
---
# The pod stays pending until a release binds its claim.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: waiting}
spec:
  serviceName: waiting
  selector: {matchLabels: {app: waiting}}
  template:
    metadata: {labels: {app: waiting}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: registry.rkube.local/web:1
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
