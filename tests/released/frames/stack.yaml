# The key and the roles that the examples name.
Resources:
  Key: { Type: AWS::KMS::Key }
  Alias:
    Type: AWS::KMS::Alias
    Properties: { AliasName: alias/cache-1, TargetKeyId: !Ref Key }
  App:
    Type: AWS::IAM::Role
    Properties:
      RoleName: app
      AssumeRolePolicyDocument: &trust
        Statement: [{ Effect: Allow, Action: "sts:AssumeRole", Principal: { Service: lambda.amazonaws.com } }]
  Standby:
    Type: AWS::IAM::Role
    Properties: { RoleName: app-standby, AssumeRolePolicyDocument: *trust }
