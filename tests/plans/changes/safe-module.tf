module "billing" {
  source = "./service"
  name   = "billing"
  trust  = local.trust
  keys   = local.keys
}
