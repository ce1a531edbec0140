{{/* `helm upgrade --reuse-values` ignores a newer values.yaml. So a template has the default of each optional value. */}}

{{- define "raftkv.domain" -}}
kv.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "raftkv.members" -}}
kv-{0..{{ sub .Values.founders 1 }}}.{{ include "raftkv.domain" . }}:2380
{{- end }}

{{/* The founders' addresses for clients. A client finds added members through them. */}}
{{- define "raftkv.addresses" -}}
{{- range $number := until (int .Values.founders) -}}
{{ if $number }},{{ end }}kv-{{ $number }}.{{ include "raftkv.domain" $ }}:2379
{{- end }}
{{- end }}

{{/* Takes the chart's context and the pod's label `app`. */}}
{{- define "raftkv.podMetadata" -}}
{{- $values := (first .).Values }}
{{- range $key, $_ := $values.podLabels }}
  {{- if regexMatch `^(app|(batch\.kubernetes\.io/)?(job-name|controller-uid))$` $key }}
    {{- fail (printf "podLabels.%s: selectors use this label; remove it" $key) }}
  {{- end }}
{{- end -}}
labels: {{ merge (dict "app" (last .)) ($values.podLabels | default dict) | toJson }}
{{- with $values.podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "raftkv.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- /* `global` belongs to a parent chart, so its imagePullSecrets may have a form that is meant for other charts. */}}
{{- $global := (.Values.global).imagePullSecrets }}
{{- $pullSecrets := list }}
{{- range concat (ternary $global list (kindIs "slice" $global)) (.Values.imagePullSecrets | default list) }}
  {{- with get (ternary . (dict "name" .) (kindIs "map" .)) "name" }}
    {{- $pullSecrets = append $pullSecrets (dict "name" .) }}
  {{- end }}
{{- end }}
{{- with $pullSecrets }}
imagePullSecrets: {{ uniq . | toJson }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "raftkv.container" -}}
{{- /* Only an image named raftkv is known to be numbered like raftkv. */ -}}
{{- if regexMatch `^([^@]*/)?raftkv:v?[01]\.\d+\.\d+[\w.-]*(@.+)?$` (toString .Values.image) }}
  {{- fail (printf "image: %s is too old for this chart; name an image of raftkv 2.0.0 or later" .Values.image) }}
{{- end -}}
image: {{ required "set image to your registry's name of raftkv's image" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* Takes the chart's context, followed by keys of tls.secrets. */}}
{{- define "raftkv.secretVolumes" -}}
{{- $secrets := (first .).Values.tls.secrets }}
{{- range rest . }}
- { name: {{ . }}, secret: { secretName: {{ get $secrets . | quote }}, defaultMode: 288 } } # 0440, for the fsGroup
{{- end }}
{{- end }}

{{- define "raftkv.secretMounts" -}}
{{- range . }}
- { name: {{ . }}, mountPath: /etc/raftkv/{{ . }}, readOnly: true }
{{- end }}
{{- end }}

{{/* Takes the chart's context and a key of tls.secrets. */}}
{{- define "raftkv.clientVariables" -}}
- { name: RAFTKV_ADDRESSES, value: {{ include "raftkv.addresses" (first .) | quote }} }
- { name: RAFTKV_PROFILE, value: /etc/raftkv/{{ last . }} }
{{- end }}

{{- define "raftkv.nodeVariables" -}}
{{- $own := dict
  "MEMBERS" (include "raftkv.members" .)
  "FOUNDING" "init"
  "LISTEN" ":2380"
  "CLIENT_LISTEN" ":2379"
  "MONITORING_LISTEN" ":2381"
  "CLIENT_CERTS" "required"
  "TLS_CERT" "/etc/raftkv/server/tls.crt"
  "TLS_KEY" "/etc/raftkv/server/tls.key"
  "TLS_CA" "/etc/raftkv/server/ca.crt"
  "PEER_TLS_CERT" "/etc/raftkv/peer/tls.crt"
  "PEER_TLS_KEY" "/etc/raftkv/peer/tls.key"
  "PEER_TLS_CA" "/etc/raftkv/peer/ca.crt"
}}
{{- $reserved := list
  "ID" "JOIN" "DATA_DIR" "ADDRESSES" "PROFILE" "PLAIN" "CERT_LOGIN"
  "PEER_TLS" "PEER_TLS_VERIFY" "PEER_TLS_NAME" "PEER_SCHEME" "PEER_URLS"
}}
{{- range $key, $value := .Values.settings }}
  {{- if hasPrefix "RAFTKV_" $key }}
    {{- fail (printf "settings.%s: write the key without RAFTKV_" $key) }}
  {{- else if eq $key "LEASE" }}
    {{- fail "settings.LEASE: a node would ignore it; did you mean LEASES?" }}
  {{- else if or (hasKey $own $key) (has $key $reserved) }}
    {{- fail (printf "settings.%s: the chart decides this setting; remove it" $key) }}
  {{- end }}
{{- end }}
{{- /* Pods may have any address. */}}
{{- $defaults := dict "TRUSTED_NETWORKS" "*" }}
{{- range $key, $value := merge $own (.Values.settings | default dict) $defaults }}
- { name: RAFTKV_{{ $key }}, value: {{ replace "$" "$$" $value | quote }} }
{{- end }}
{{- end }}

{{/*
Takes a container's `resources` from the values, its default CPU request, and its default memory.
Kubernetes refuses a request above its limit, so a default gives way to a given amount.
*/}}
{{- define "raftkv.resources" -}}
{{- $requests := (first . | default dict).requests | default dict }}
{{- $limits := (first . | default dict).limits | default dict }}
{{- $cpu := index . 1 | toString }}
{{- if and $limits.cpu (lt (include "raftkv.millicores" $limits.cpu | int64) (include "raftkv.millicores" $cpu | int64)) }}
  {{- $cpu = $limits.cpu }}
{{- end }}
{{- $memory := last . }}
{{- if and $requests.memory (gt (include "raftkv.bytes" $requests.memory | int64) (include "raftkv.bytes" $memory | int64)) }}
  {{- $memory = $requests.memory }}
{{- end }}
{{- $memory = $limits.memory | default $memory -}}
requests: {{ merge (dict) $requests (dict "cpu" $cpu "memory" $memory) | toJson }}
limits: {{ merge (dict) $limits (dict "memory" $memory) | toJson }}
{{- end }}

{{- define "raftkv.nodeResources" -}}
{{ include "raftkv.resources" (list .Values.resources .Values.cpu .Values.memory) }}
{{- end }}

{{/* Converts a quantity such as 500m or 1.5. */}}
{{- define "raftkv.millicores" -}}
{{- $cpu := toString . }}
{{- mulf (trimSuffix "m" $cpu) (ternary 1 1000 (hasSuffix "m" $cpu)) | int64 }}
{{- end }}

{{/* Converts a quantity such as 1.5Gi. */}}
{{- define "raftkv.bytes" -}}
{{- $unit := regexFind "[A-Za-z]+$" . }}
{{- $factors := dict "M" 1e6 "G" 1e9 "T" 1e12 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- mulf (trimSuffix $unit .) (get $factors $unit) | int64 }}
{{- end }}

{{/* Takes the chart's context and a size. */}}
{{- define "raftkv.claim" -}}
accessModes: [ReadWriteOnce]
{{- with (first .).Values.storageClassName }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: { storage: {{ last . }} }
{{- end }}
