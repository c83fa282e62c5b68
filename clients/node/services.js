/** The AWS services that Keyrum serves, and how to recognize AWS's own endpoints. */
'use strict';

/** The endpoint variable of each service, by the SDK's service ID. */
const SERVICES = new Map([
  ['KMS', 'AWS_ENDPOINT_URL_KMS'],
  ['STS', 'AWS_ENDPOINT_URL_STS'],
  ['IAM', 'AWS_ENDPOINT_URL_IAM'],
  ['Resource Groups Tagging API', 'AWS_ENDPOINT_URL_RESOURCE_GROUPS_TAGGING_API'],
]);

const ENDPOINT_VARIABLES = ['AWS_ENDPOINT_URL', ...SERVICES.values()];

/** The endpoint while there is no cluster. Nothing listens on this port. */
const DEAD_ENDPOINT = 'http://127.0.0.1:1';

/** The domains of AWS's endpoints in all partitions, which include the FIPS, dual-stack and VPC endpoints. */
const AWS_HOST = /\.((amazonaws|amazonwebservices)\.(com|com\.cn|eu)|aws|aws\.scloud|ic\.gov|sgov\.gov|adc-e\.uk)\.?$/;

/**
 * Returns whether a URL is an endpoint of AWS.
 * @param {string | undefined} url
 */
function isAws(url) {
  return AWS_HOST.test(URL.parse(url ?? '')?.hostname ?? '');
}

module.exports = { AWS_HOST, DEAD_ENDPOINT, ENDPOINT_VARIABLES, SERVICES, isAws };
