# A single host with the embedded engine. All data is on its volume, so it cannot be replicated.
# For multiple hosts, see kubernetes-shared.yaml.
apiVersion: v1
kind: ConfigMap
metadata:
  name: sprag
data:
  sprag.toml: |
    [[endpoint]]
    name = "orders"
---
apiVersion: v1
kind: Service
metadata:
  name: sprag
spec:
  selector:
    app.kubernetes.io/name: sprag
  ports:
    - name: http
      port: 8080
      targetPort: http
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sprag
spec:
  # Only one process can lock the data directory. A StatefulSet stops the old pod before it starts the new one.
  replicas: 1
  serviceName: sprag
  selector:
    matchLabels:
      app.kubernetes.io/name: sprag
  template:
    metadata:
      labels:
        app.kubernetes.io/name: sprag
    spec:
      # Longer than host.shutdown_grace (30s), so that running handlers can finish.
      terminationGracePeriodSeconds: 45
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: sprag
          # Extend the Sprag image with your components in /handlers.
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
            # Allowed Host headers. The probes below send the first, and Prometheus sends the pod's IP address.
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: SPRAG_HOST__CONSOLE_NAMES
              value: sprag,sprag.example.com,$(POD_IP)
          ports:
            - name: http
              containerPort: 8080
          # Allows time for data migrations, which run before the API responds.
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
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOncePod]
        resources:
          requests:
            storage: 20Gi
