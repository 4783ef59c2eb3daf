# A module for the tunnel to one partner. docs/api.md shows how to call it.

terraform {
  required_providers {
    restapi = { source = "Mastercard/restapi", version = "~> 3.0" }
  }
}

variable "name" {
  description = "The name of the connection. An existing connection with this name is replaced."
  type        = string
}

variable "options" {
  description = "The options of [[connection]] in docs/options.md, other than secrets."
  type        = any

  validation {
    condition     = !anytrue([for key in keys(var.options) : can(regex("(psk|ppk|password)(_hex)?$", key))])
    error_message = "Put keys and passwords in secrets."
  }
}

variable "secrets" {
  description = "The secret options, such as psk, previous_psk and bgp_password."
  type        = map(string)
  default     = {}
  sensitive   = true
}

variable "accept" {
  description = "The codes of the hazards that a change may have, from docs/codes.md. Any other hazard fails the run."
  type        = set(string)
  default     = []
  nullable    = false
}

locals {
  entry = jsonencode({ for key, value in merge(var.options, var.secrets) : key => value if value != null })
  path  = "/v1/config/connections"

  strict_path = "${local.path}/{id}?strict=true&accept=${urlencode(join(",", var.accept))}"
}

# A plan hides the whole entry because of its secrets. This resource shows the other changes.
resource "terraform_data" "options" {
  input            = var.options
  triggers_replace = var.name
}

resource "restapi_object" "connection" {
  path      = local.path
  object_id = replace(urlencode(var.name), "+", "%20")
  data      = local.entry

  # A PUT can be repeated after a failover has left its outcome unknown.
  create_method = "PUT"
  create_path   = local.strict_path
  update_path   = local.strict_path
  destroy_path  = local.strict_path

  # The API never returns a secret, so the cluster does the comparison. A changed key or a deleted entry shows as a difference.
  read_method       = "POST"
  read_path         = "${local.path}/{id}/compare"
  read_data         = local.entry
  ignore_changes_to = nonsensitive(keys(var.secrets))

  lifecycle {
    # The provider would otherwise leave the connection with the previous name in force.
    replace_triggered_by = [terraform_data.options.id]
  }
}
