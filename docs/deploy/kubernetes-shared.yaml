# Multiple hosts that share Azure Service Bus and PostgreSQL. See docs/connect/azure-service-bus.md.
#
# For PostgreSQL alone (docs/run/postgresql.md): add `[host] engine = "main"`, and remove [servicebus.prod], the
# endpoint's `source`, and the variables for the Service Bus connection and the control key.
#
#   kubectl create secret generic sprag --from-literal=control-key="$(openssl rand -hex 32)" \
#     --from-literal=servicebus='Endpoint=sb://…' --from-literal=database='postgres://…?sslmode=verify-full'
apiVersion: v1
kind: ConfigMap
metadata:
  name: sprag
data:
  sprag.toml: |
    [servicebus.prod]

    [store.main]
    kind = "postgres"

    [[endpoint]]
    name = "orders"
    source = { queue = "orders", transport = "prod" }
    store = "main"

    # A token from `sprag token create` is valid on one host only. OIDC tokens work on every replica.
    [oidc]
    issuer = "https://login.example.com/realms/ops"
    audience = ["sprag"]
    reader = ["staff"]
    operator = ["ops"]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sprag
spec:
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: sprag
  strategy:
    # Starts each new host before stopping an old one. To upgrade Sprag, first scale to 0: docs/upgrade.md.
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  template:
    metadata:
      labels:
        app.kubernetes.io/name: sprag
    spec:
      terminationGracePeriodSeconds: 45
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: sprag
          image: registry.example.com/sprag:latest
          args: [run, --log, json]
          env:
            - name: SPRAG_CONFIG
              value: /etc/sprag/sprag.toml
            - name: SPRAG_HOST__DATA
              value: /data
            - name: SPRAG_HOST__HANDLERS
              value: /handlers
            - name: SPRAG_HOST__CONSOLE
              value: 0.0.0.0:8080
            # Prometheus scrapes each pod by its IP address.
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: SPRAG_HOST__CONSOLE_NAMES
              value: sprag,$(POD_IP)
            # Signs retries and control messages. All hosts need the same key.
            - name: SPRAG_HOST__CONTROL_KEY
              valueFrom: { secretKeyRef: { name: sprag, key: control-key } }
            - name: SPRAG_SERVICEBUS__PROD__CONNECTION
              valueFrom: { secretKeyRef: { name: sprag, key: servicebus } }
            - name: SPRAG_STORE__MAIN__URL
              valueFrom: { secretKeyRef: { name: sprag, key: database } }
          ports:
            - name: http
              containerPort: 8080
          startupProbe:
            httpGet: { path: /healthz, port: http, httpHeaders: [{ name: Host, value: sprag }] }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /healthz, port: http, httpHeaders: [{ name: Host, value: sprag }] }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http, httpHeaders: [{ name: Host, value: sprag }] }
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: { cpu: 250m, memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: config, mountPath: /etc/sprag, readOnly: true }
            - { name: data, mountPath: /data }
      volumes:
        - name: config
          configMap:
            name: sprag
        # Local data: compiled handlers, and the record of active runs that a container reads after a crash.
        - name: data
          emptyDir: {}
