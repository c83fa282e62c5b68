// The app of docs/tutorials/test-a-cdk-app.md. `cdk.out` holds its templates, and `fixed.out` those with `-c fix=true`.
// Both manifests are reduced to their stacks.
const { App, Stack, aws_iam: iam, aws_kms: kms, aws_lambda: lambda } = require('aws-cdk-lib');

const app = new App({ context: { '@aws-cdk/core:defaultCrossStackReferences': 'weak' } });

const main = new Stack(app, 'Orders', { env: { region: 'us-east-1' } });
const key = new kms.Key(main, 'Key', { multiRegion: true, alias: 'orders' });
const role = new iam.Role(main, 'Role', { roleName: 'orders', assumedBy: new iam.ServicePrincipal('lambda.amazonaws.com') });
const handler = new lambda.Function(main, 'Handler', {
  role,
  runtime: lambda.Runtime.NODEJS_22_X,
  handler: 'index.handler',
  code: lambda.Code.fromInline('exports.handler = async () => {};'),
});
key.grantEncryptDecrypt(handler);

const standby = new Stack(app, 'Standby', { env: { region: 'eu-west-1' }, crossRegionReferences: true });
const toIam = new iam.PolicyStatement({ actions: ['kms:*'], resources: ['*'], principals: [new iam.AccountRootPrincipal()] });
const replica = new kms.CfnReplicaKey(standby, 'Replica', {
  primaryKeyArn: key.keyArn,
  keyPolicy: new iam.PolicyDocument({ statements: [toIam] }),
});
new kms.CfnAlias(standby, 'Alias', { aliasName: 'alias/orders', targetKeyId: replica.ref });

if (app.node.tryGetContext('fix')) {
  const replicaArn = main.formatArn({ service: 'kms', region: 'eu-west-1', resource: 'key', resourceName: key.keyId });
  const actions = ['kms:Decrypt', 'kms:Encrypt', 'kms:ReEncrypt*', 'kms:GenerateDataKey*'];
  handler.addToRolePolicy(new iam.PolicyStatement({ actions, resources: [replicaArn] }));
}
