# A regional key, and two roles that may each decrypt in one Region. The packages' tests of the failover assertion load
# this template, and add a key with a replica.
Resources:
  Key:
    Type: AWS::KMS::Key
    Properties: {}
  Alias:
    Type: AWS::KMS::Alias
    Properties: { AliasName: alias/cache, TargetKeyId: { Ref: Key } }
  East:
    Type: AWS::IAM::Role
    Properties:
      RoleName: east
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{ Effect: Allow, Action: "sts:AssumeRole", Principal: { Service: lambda.amazonaws.com } }]
      Policies:
        - PolicyName: kms
          PolicyDocument:
            Version: "2012-10-17"
            Statement: [{ Effect: Allow, Action: "kms:Decrypt", Resource: "arn:aws:kms:us-east-1:*:key/*" }]
  West:
    Type: AWS::IAM::Role
    Properties:
      RoleName: west
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{ Effect: Allow, Action: "sts:AssumeRole", Principal: { Service: lambda.amazonaws.com } }]
      Policies:
        - PolicyName: kms
          PolicyDocument:
            Version: "2012-10-17"
            Statement: [{ Effect: Allow, Action: "kms:Decrypt", Resource: "arn:aws:kms:eu-west-1:*:key/*" }]
