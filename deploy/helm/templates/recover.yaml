{{- /* A recovery must not be killed, and a backup may be larger than a member's store. */}}
{{- $resources := include "raftkv.nodeResources" . | fromYaml }}
{{- $_ := set $resources.limits "memory" (printf "%dMi" (div (include "raftkv.bytes" $resources.limits.memory | mul 2) 1048576)) }}
# Only the text of a Job. deploy/kubernetes-jobs.sh starts it when an operator recovers the cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kv-recover
  namespace: {{ quote .Release.Namespace }}
data:
  job: |
    apiVersion: batch/v1
    kind: Job
    metadata:
      name: kv-recover
      namespace: {{ quote .Release.Namespace }}
    spec:
      backoffLimit: 0
      template:
        metadata:
          {{- include "raftkv.podMetadata" (list . "raftkv-recover") | nindent 10 }}
        spec:
          hostname: THE_POD
          restartPolicy: Never
          {{- include "raftkv.pod" . | nindent 10 }}
          containers:
            - name: recover
              {{- include "raftkv.container" . | nindent 14 }}
              command: [raftkv, recover]
              args: [THE_OPTIONS]
              env:
                {{- include "raftkv.nodeVariables" . | trim | nindent 16 }}
              resources:
                {{- toYaml $resources | nindent 16 }}
              volumeMounts:
                - { name: data, mountPath: /data }
                {{- include "raftkv.secretMounts" (list "server" "peer") | trim | nindent 16 }}
          volumes:
            - { name: data, persistentVolumeClaim: { claimName: data-THE_POD } }
            {{- include "raftkv.secretVolumes" (list . "server" "peer") | trim | nindent 12 }}
