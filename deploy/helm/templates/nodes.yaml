{{- $members := include "raftkv.members" . }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace "kv" }}
  {{- $founded := dig "metadata" "annotations" "raftkv/founders" $members (first .spec.volumeClaimTemplates) }}
  {{- if ne $founded $members }}
    {{- fail (printf "the founders are %s, so founders and clusterDomain cannot change; for more members, set addedMembers" $founded) }}
  {{- end }}
{{- end }}
{{- $delay := .Values.readinessDelaySeconds }}
{{- if kindIs "invalid" $delay }}
  {{- $delay = ternary 35 0 (semverCompare "<1.34-0" .Capabilities.KubeVersion.Version) }}
{{- end }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
  namespace: {{ quote .Release.Namespace }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: raftkv }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
  namespace: {{ quote .Release.Namespace }}
spec:
  serviceName: kv
  replicas: {{ add .Values.founders .Values.addedMembers }}
  podManagementPolicy: Parallel # a node alone never becomes ready
  minReadySeconds: 35 # DNS caches keep the former address of a replaced pod for up to 30 s
  selector:
    matchLabels: { app: raftkv }
  template:
    metadata:
      {{- include "raftkv.podMetadata" (list . "raftkv") | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: 30
      {{- include "raftkv.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: { app: raftkv }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: raftkv }
      containers:
        - name: node
          {{- include "raftkv.container" . | nindent 10 }}
          env:
            {{- include "raftkv.nodeVariables" . | trim | nindent 12 }}
            # For `kubectl exec kv-0 -- raftkv`. Whoever may run that can read the data directory anyway.
            {{- include "raftkv.clientVariables" (list . "root") | nindent 12 }}
          ports:
            - { name: members, containerPort: 2380 }
            - { name: grpc, containerPort: 2379 }
            - { name: monitoring, containerPort: 2381 }
          resources:
            {{- include "raftkv.nodeResources" . | nindent 12 }}
          startupProbe: # a long log may take minutes to replay
            httpGet: { path: /livez, port: monitoring }
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 900
          livenessProbe: # must pass without a leader, or the survivors of an outage would be restarted
            httpGet: { path: /livez, port: monitoring }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: monitoring }
            {{- with $delay }}
            initialDelaySeconds: {{ int . }}
            {{- end }}
            periodSeconds: 5
            timeoutSeconds: 10
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- include "raftkv.secretMounts" (list "server" "peer" "root") | trim | nindent 12 }}
      volumes:
        {{- include "raftkv.secretVolumes" (list . "server" "peer" "root") | trim | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
        # Kubernetes refuses any change here. That protects the founders also where `lookup` finds nothing, as in Argo CD.
        annotations: { raftkv/founders: {{ quote $members }} }
      spec:
        {{- include "raftkv.claim" (list . .Values.storage) | nindent 8 }}
