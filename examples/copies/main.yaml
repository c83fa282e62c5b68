# The main Region, us-east-1: a key, a replicated bucket, a secret with a replica, and the roles for both Regions.
# A stack cannot refer to another Region's resources, so this one names the standby's key by its alias.

Resources:
  Key:
    Type: AWS::KMS::Key
    Properties:
      EnableKeyRotation: true

  Alias:
    Type: AWS::KMS::Alias
    Properties:
      AliasName: alias/orders
      TargetKeyId: !Ref Key

  Bucket:
    Type: AWS::S3::Bucket
    Properties:
      BucketName: example-orders
      VersioningConfiguration:
        Status: Enabled
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - BucketKeyEnabled: true
            ServerSideEncryptionByDefault:
              SSEAlgorithm: aws:kms
              KMSMasterKeyID: !GetAtt Key.Arn
      ReplicationConfiguration:
        Role: !GetAtt ReplicationRole.Arn
        Rules:
          - Status: Enabled
            SourceSelectionCriteria:
              SseKmsEncryptedObjects: {Status: Enabled}
            Destination:
              Bucket: arn:aws:s3:::example-orders-standby
              EncryptionConfiguration:
                ReplicaKmsKeyID: !Sub arn:aws:kms:eu-west-1:${AWS::AccountId}:alias/orders-standby

  Secret:
    Type: AWS::SecretsManager::Secret
    Properties:
      Name: orders/api-token
      GenerateSecretString: {}
      KmsKeyId: !GetAtt Key.Arn
      ReplicaRegions:
        - Region: eu-west-1
          KmsKeyId: alias/orders-standby

  ReplicationRole:
    Type: AWS::IAM::Role
    Properties:
      RoleName: replication
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - {Effect: Allow, Principal: {Service: s3.amazonaws.com}, Action: sts:AssumeRole}
      Policies:
        - PolicyName: replicate
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: [s3:GetReplicationConfiguration, s3:ListBucket, s3:GetObjectVersion*]
                Resource: [arn:aws:s3:::example-orders, arn:aws:s3:::example-orders/*]
              - Effect: Allow
                Action: [s3:ReplicateObject, s3:ReplicateDelete, s3:ReplicateTags]
                Resource: arn:aws:s3:::example-orders-standby/*
              - Effect: Allow
                Action: kms:Decrypt
                Resource: !GetAtt Key.Arn
              - Effect: Allow
                Action: [kms:Encrypt, kms:Decrypt]
                Resource: !Sub arn:aws:kms:eu-west-1:${AWS::AccountId}:key/*
                Condition:
                  ForAnyValue:StringEquals: {kms:ResourceAliases: alias/orders-standby}

  OrdersRole:
    Type: AWS::IAM::Role
    Properties:
      RoleName: orders
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - {Effect: Allow, Principal: {Service: lambda.amazonaws.com}, Action: sts:AssumeRole}
      Policies:
        - PolicyName: use-data
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: [s3:GetObject, s3:PutObject]
                Resource: [!Sub "${Bucket.Arn}/*", arn:aws:s3:::example-orders-standby/*]
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: !Sub arn:aws:secretsmanager:*:${AWS::AccountId}:secret:orders/api-token-*
              - Effect: Allow
                Action: [kms:Decrypt, kms:GenerateDataKey]
                Resource: !Sub arn:aws:kms:*:${AWS::AccountId}:key/*
                Condition:
                  ForAnyValue:StringEquals: {kms:ResourceAliases: [alias/orders, alias/orders-standby]}
                  StringLike: {kms:ViaService: [s3.*.amazonaws.com, secretsmanager.*.amazonaws.com]}
