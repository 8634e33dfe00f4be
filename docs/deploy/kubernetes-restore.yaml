# Restores the volume of kubernetes.yaml from a backup on standard input. Stop the host first.
# See "Backup" in docs/run/production.md.
apiVersion: v1
kind: Pod
metadata:
  name: sprag-restore
spec:
  restartPolicy: Never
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
      image: registry.example.com/sprag:latest
      # A new volume cannot tell which tokens were revoked, so it gets none of them.
      args: [restore, "-", --data, /data, --replace, --tokens, drop]
      stdin: true
      stdinOnce: true
      resources:
        requests: { cpu: 250m, memory: 128Mi }
        limits: { memory: 512Mi }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - { name: data, mountPath: /data }
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-sprag-0
