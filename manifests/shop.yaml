# A shop with persistent orders: a database with a primary and a replica, each on a separate volume, a Job
# that inserts 1,000 orders, and an autoscaled web application that creates and counts orders.
apiVersion: v1
kind: Secret
metadata:
  name: db
stringData:
  PGHOST: db-0.db
  PGUSER: postgres
  PGPASSWORD: change-me
---
# A headless Service: db resolves to any of the pods, and db-0.db to the primary.
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  clusterIP: None
  selector:
    app: db
  ports:
    - port: 5432
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
spec:
  serviceName: db
  replicas: 2
  selector:
    matchLabels:
      app: db
  template:
    metadata:
      labels:
        app: db
    spec:
      securityContext:
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: postgres
          image: registry.rkube.local/database:1
          envFrom:
            - secretRef:
                name: db
          ports:
            - containerPort: 5432
          readinessProbe:
            exec:
              command: [pg_isready, --host, localhost]
            periodSeconds: 2
          volumeMounts:
            - name: data
              mountPath: /data
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: orders
spec:
  template:
    spec:
      restartPolicy: OnFailure
      containers:
        - name: psql
          image: registry.rkube.local/database:1
          envFrom:
            - secretRef:
                name: db
          command:
            - sh
            - -ec
            - |
              until pg_isready --quiet; do sleep 1; done
              psql --set=ON_ERROR_STOP=1 <<END
              create table if not exists orders (id serial primary key, what text not null);
              insert into orders (what) select 'order ' || n from generate_series(1, 1000) n;
              END
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop
data:
  # GET counts the orders on any database pod. POST inserts an order on the primary.
  orders: |
    #!/bin/sh
    printf 'Content-Type: text/plain\n\n'
    query() { psql --quiet --tuples-only --no-align --set=ON_ERROR_STOP=1 "$@" 2>&1; }
    if [ "$REQUEST_METHOD" = POST ]; then
        what=$(head -c "${CONTENT_LENGTH:-0}")
        echo "insert into orders (what) values (:'what') returning 'order ' || id" | query --set=what="$what"
    else
        echo "select count(*) || ' orders' from orders" | query --host=db
    fi
---
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  selector:
    app: shop
  ports:
    - port: 80
      targetPort: 8080
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  selector:
    matchLabels:
      app: shop
  template:
    metadata:
      labels:
        app: shop
    spec:
      containers:
        - name: web
          image: registry.rkube.local/database:1
          command: [sh, -c, "trap exit TERM; httpd -f -p 8080 -h /www & wait"]
          envFrom:
            - secretRef:
                name: db
          resources:
            requests:
              cpu: 50m
          volumeMounts:
            - name: pages
              mountPath: /www/cgi-bin
      volumes:
        - name: pages
          configMap:
            name: shop
            defaultMode: 0755
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: shop
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: Deployment
    name: shop
  minReplicas: 2
  maxReplicas: 5
  metrics:
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: 100
