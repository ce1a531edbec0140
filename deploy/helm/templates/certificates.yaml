{{- $tls := .Values.tls }}
{{- $secrets := $tls.secrets }}
{{- if or (has $secrets.root (list $secrets.server $secrets.peer $secrets.backup)) (has $secrets.backup (list $secrets.server $secrets.peer)) }}
  {{- fail "tls.secrets: root and backup each need a Secret of their own, since its common name is their user" }}
{{- end }}
{{- if $tls.issuer.name }}
{{- if and (eq ($tls.issuer.group | default "cert-manager.io") "cert-manager.io") (not (has ($tls.issuer.kind | default "Issuer") (list "Issuer" "ClusterIssuer"))) }}
  {{- fail "tls.issuer.kind: write Issuer or ClusterIssuer, or set tls.issuer.group for an external issuer" }}
{{- end }}
{{- $algorithm := ($tls.privateKey).algorithm | default "ECDSA" }}
{{- $sizes := ternary (list 2048 4096 8192) (list 256 384) (eq $algorithm "RSA") }}
{{- $size := ($tls.privateKey).size | default (first $sizes) | int }}
{{- if not (has $size $sizes) }}
  {{- fail (printf "tls.privateKey.size: for %s, write one of %s" $algorithm (join ", " $sizes)) }}
{{- end }}
{{- $namespace := .Release.Namespace }}
{{- $pods := print "*." (include "raftkv.domain" .) }}
{{- $service := print "kv-client." $namespace }}
{{- $hosts := list $pods "kv-client" $service (print $service ".svc") (print $service ".svc." .Values.clusterDomain) }}
{{- $client := list "client auth" }}
{{- $wanted := list
  (dict "secret" $secrets.server "name" "raftkv.member" "hosts" (concat $hosts ($tls.dnsNames | default list)) "usages" (list "server auth"))
  (dict "secret" $secrets.peer "name" "raftkv.member" "hosts" (list $pods) "usages" (list "server auth" "client auth"))
  (dict "secret" $secrets.root "name" "root" "usages" $client)
  (dict "secret" $secrets.backup "name" "raftkv.backup" "usages" $client)
}}
{{- range .Values.applications }}
  {{- if and (ne (.namespace | default $namespace) $namespace) (eq $tls.issuer.kind "Issuer") }}
    {{- fail (printf "applications: an Issuer cannot issue the certificate of %s in another namespace; leave out its namespace and copy the Secret, or use a ClusterIssuer with a policy" .name) }}
  {{- end }}
  {{- $wanted = append $wanted (dict "secret" (print "raftkv-" .name) "namespace" .namespace "name" .name "usages" $client "isKept" true) }}
{{- end }}
{{- $taken := list }}
{{- range $wanted }}
{{- $place := print (.namespace | default $namespace) "/" .secret }}
{{- if has $place $taken }}
  {{- fail (printf "two certificates would share the Secret %s; change tls.secrets, or the application's name" $place) }}
{{- end }}
{{- $taken = append $taken $place }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ quote .secret }}
  namespace: {{ .namespace | default $namespace | quote }}
  {{- if .isKept }}
  # An application that has left the list keeps its access until an operator removes it.
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    helm.sh/resource-policy: keep
  {{- end }}
spec:
  secretName: {{ quote .secret }}
  issuerRef: {{ toJson $tls.issuer }}
  duration: {{ $tls.duration }}
  commonName: {{ quote .name }}
  {{- with .hosts }}
  dnsNames: {{ toJson . }}
  {{- end }}
  usages: {{ prepend .usages "digital signature" | toJson }}
  privateKey: { algorithm: {{ $algorithm }}, size: {{ $size }}, rotationPolicy: Always }
{{- end }}
{{- end }}
