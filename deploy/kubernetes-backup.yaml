# Hourly backups of the cluster in kubernetes.yaml. If you change the interval, change the alert RaftkvBackupOld too.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kv-backup
  annotations:
    argocd.argoproj.io/ignore-healthcheck: "true" # the claim may be pending until the first backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 40Gi } # 25 backups of a full store with its history
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: kv-backup
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 3000 # a backup that hangs would prevent all later ones
      template:
        metadata:
          labels: { app: raftkv-backup }
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: raftkv # your registry's name of the image
              command: [raftkv, BACKUP, /backups, --keep, "24"]
              env:
                - { name: RAFTKV_ADDRESSES, value: "kv-client:50051" }
              resources:
                requests: { cpu: 100m, memory: 256Mi }
                limits: { memory: 256Mi } # a backup is streamed, so a larger store needs no more
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
          volumes:
            - { name: backups, persistentVolumeClaim: { claimName: kv-backup } }
