apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kv-backup
  namespace: {{ quote .Release.Namespace }}
  annotations:
    argocd.argoproj.io/ignore-healthcheck: "true" # the claim may be pending until the first backup
    # The backups outlive the release, as the members' volumes do.
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    helm.sh/resource-policy: keep
spec:
  {{- include "raftkv.claim" (list . .Values.backup.storage) | nindent 2 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: kv-backup
  namespace: {{ quote .Release.Namespace }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 3000 # a backup that hangs would prevent all later ones
      template:
        metadata:
          {{- include "raftkv.podMetadata" (list . "raftkv-backup") | nindent 10 }}
        spec:
          restartPolicy: Never
          {{- include "raftkv.pod" . | nindent 10 }}
          containers:
            - name: backup
              {{- include "raftkv.container" . | nindent 14 }}
              command: [raftkv, BACKUP, /backups, --keep, "24"]
              env:
                {{- include "raftkv.clientVariables" (list . "backup") | nindent 16 }}
              resources:
                {{- include "raftkv.resources" (list .Values.backup.resources "100m" "256Mi") | nindent 16 }}
              volumeMounts:
                - { name: backups, mountPath: /backups }
                {{- include "raftkv.secretMounts" (list "backup") | trim | nindent 16 }}
          volumes:
            - { name: backups, persistentVolumeClaim: { claimName: kv-backup } }
            {{- include "raftkv.secretVolumes" (list . "backup") | trim | nindent 12 }}
