# The standby Region, eu-west-1: a key of its own, and the bucket that receives the copies. Deploy it before main.yaml.

Resources:
  StandbyKey:
    Type: AWS::KMS::Key
    Properties:
      EnableKeyRotation: true

  StandbyAlias:
    Type: AWS::KMS::Alias
    Properties:
      AliasName: alias/orders-standby
      TargetKeyId: !Ref StandbyKey

  StandbyBucket:
    Type: AWS::S3::Bucket
    Properties:
      BucketName: example-orders-standby
      VersioningConfiguration:
        Status: Enabled
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - BucketKeyEnabled: true
            ServerSideEncryptionByDefault:
              SSEAlgorithm: aws:kms
              KMSMasterKeyID: !GetAtt StandbyKey.Arn
