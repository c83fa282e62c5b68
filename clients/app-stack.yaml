# A key, and a role that may only encrypt. The tests of roles and verdicts in both packages load this template.
Resources:
  Key:
    Type: AWS::KMS::Key
    Properties: {}
  Alias:
    Type: AWS::KMS::Alias
    Properties: { AliasName: alias/app, TargetKeyId: { Ref: Key } }
  Role:
    Type: AWS::IAM::Role
    Properties:
      RoleName: app
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - { Effect: Allow, Action: "sts:AssumeRole", Principal: { Service: lambda.amazonaws.com, AWS: "000000000000" } }
      Policies:
        - PolicyName: kms
          PolicyDocument:
            Version: "2012-10-17"
            Statement: [{ Effect: Allow, Action: "kms:Encrypt", Resource: "*" }]
