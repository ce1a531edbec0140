apiVersion: v1
kind: Service
metadata:
  name: kv
  namespace: {{ quote .Release.Namespace }}
  labels: { app: raftkv }
spec:
  # Gives each pod its name. The nodes must find each other before one of them is ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: raftkv }
  ports:
    - { name: members, port: 2380, appProtocol: tls }
    - { name: grpc, port: 2379, appProtocol: tls }
    - { name: monitoring, port: 2381 }
---
apiVersion: v1
kind: Service
metadata:
  name: kv-client
  namespace: {{ quote .Release.Namespace }}
  labels: { app: raftkv }
spec:
  # For clients: only nodes that serve.
  selector: { app: raftkv }
  ports:
    - { name: grpc, port: 2379, targetPort: grpc, appProtocol: tls }
{{- $policy := .Values.networkPolicy | default dict }}
{{- if dig "enabled" true $policy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kv
  namespace: {{ quote .Release.Namespace }}
spec:
  # Only members and the recovery Job reach the members' port.
  podSelector:
    matchLabels: { app: raftkv }
  ingress:
    {{- if or $policy.clientsFrom $policy.monitoringFrom }}
    - ports: [{ port: grpc }]
      {{- with $policy.clientsFrom }}
      from:
        - podSelector: { matchLabels: { app: raftkv-backup } }
        - podSelector: { matchLabels: { app: raftkv-app } }
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{ port: monitoring }]
      {{- with $policy.monitoringFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- else }}
    - ports: [{ port: grpc }, { port: monitoring }]
    {{- end }}
    - from: [{ podSelector: { matchLabels: { app: raftkv } } }]
    - from: [{ podSelector: { matchLabels: { app: raftkv-recover } } }]
{{- end }}
