keys:
  - id: mrk-1234abcd12ab34cd56ef1234567890ab
    description: seeded
    tags: {team: a}
    aliases: [alias/app, alias/old]
    rotation: {days: 90}
    replicas: [{region: us-east-1, aliases: [alias/app]}]
