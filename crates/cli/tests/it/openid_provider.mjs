// An OpenID provider (npm `oidc-provider`), and the browser of a person who signs in there: each line of the standard input is an
// address to go to, and the address that the browser is sent back to is printed. A line of JSON reconfigures the provider instead.

import { generateKeyPairSync } from 'node:crypto';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { pathToFileURL } from 'node:url';

const require = createRequire(`${process.env.MODULES}/`);
const { default: Provider } = await import(pathToFileURL(require.resolve('oidc-provider')).href);

const server = createServer();
await new Promise((listens) => server.listen(0, '127.0.0.1', listens));
const issuer = `http://127.0.0.1:${server.address().port}`;
const KEY_TYPES = { RS256: 'rsa', PS256: 'rsa', ES256: 'ec', EdDSA: 'ed25519' };

// Serves a provider with a new signing key and one method of client authentication. The account's `claims` are at the UserInfo
// endpoint, or only in the ID token. `userInfo` replaces that endpoint's status and body.
function configure({ algorithm = 'RS256', method = 'client_secret_basic', secret = 'k7+Zp/qw=', claims = {}, inIdToken = false, userInfo }) {
  const { privateKey } = generateKeyPairSync(KEY_TYPES[algorithm], { modulusLength: 2048, namedCurve: 'P-256' });
  const provider = new Provider(issuer, {
    clients: [{
      client_id: 'bowline',
      client_secret: secret,
      redirect_uris: [process.env.REDIRECT_URL],
      response_types: ['code'],
      id_token_signed_response_alg: algorithm,
      token_endpoint_auth_method: method,
    }],
    claims: { openid: ['sub'], email: ['email', 'email_verified', 'xms_edov'], groups: ['groups'] },
    features: { userinfo: { enabled: !inIdToken } },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...claims }) }),
    clientAuthMethods: [method],
    jwks: { keys: [privateKey.export({ format: 'jwk' })] },
    pkce: { required: () => true },
  });
  // This provider tolerates credentials in either place; stricter ones do not.
  provider.use(async (context, next) => {
    await next();
    // Like Microsoft Entra ID at times.
    if (userInfo && context.path === '/token') context.body.expires_in = `${context.body.expires_in}`;
    if (userInfo && context.path === '/me') Object.assign(context, userInfo);
    const isBasic = method === 'client_secret_basic';
    if (context.path === '/token' && ('client_id' in context.oidc.body === isBasic || 'authorization' in context.headers !== isBasic)) {
      context.status = 400;
      context.body = { error: 'invalid_request', error_description: `identify the client once, by ${method}` };
    }
  });
  server.removeAllListeners('request').on('request', provider.callback());
  return issuer;
}
console.log(configure({}));

// Signs in as `ann`, agrees to everything, and follows until the provider sends the browser elsewhere.
async function browse(address) {
  const cookies = new Map();
  let form = null;
  while (address.startsWith(issuer)) {
    const headers = { cookie: [...cookies].map(([name, value]) => `${name}=${value}`).join('; ') };
    if (form) headers['content-type'] = 'application/x-www-form-urlencoded';
    const method = form ? 'POST' : 'GET';
    const answer = await fetch(address, { method, headers, body: form, redirect: 'manual' });
    for (const cookie of answer.headers.getSetCookie()) {
      const [, name, value] = /^([^=]+)=([^;]*)/.exec(cookie);
      cookies.set(name, value);
    }
    form = null;
    const next = answer.headers.get('location');
    if (next) {
      address = new URL(next, address).href;
      continue;
    }
    const page = await answer.text();
    const prompt = /name="prompt" value="(\w+)"/.exec(page);
    if (!prompt) throw new Error(`${answer.status}: ${page}`);
    form = `prompt=${prompt[1]}&login=ann&password=any`;
  }
  return address;
}

for await (const address of createInterface({ input: process.stdin })) {
  console.log(address.startsWith('{') ? configure(JSON.parse(address)) : await browse(address));
}
process.exit();
