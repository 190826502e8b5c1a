// An OpenID Connect provider for cluster-tests/lab/tests/netns/sign_in.rs: `node provider.js PORT REDIRECT_URL SECRET`.
//
// It listens on the loopback interface, and signs in whoever `login_hint` names. The users in `FORGED` get an ID token
// with a wrong claim, and with a valid signature.

import { generateKeyPairSync, sign } from "node:crypto";
import { createServer } from "node:http";
// @ts-expect-error The package has no types.
import Provider from "oidc-provider";

/** @type {Record<string, object>} */
const FORGED = {
  "wrong-issuer": { iss: "https://other.test" },
  "wrong-audience": { aud: "other" },
  expired: { exp: 1 },
};

const [port, redirect, secret] = process.argv.slice(2);
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });

const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [{ client_id: "rswarm", client_secret: secret, redirect_uris: [redirect] }],
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  cookies: { keys: ["only for tests"] },
  claims: { profile: ["preferred_username"], groups: ["groups"] },
  pkce: { required: () => true },
  features: { devInteractions: { enabled: false } },
  findAccount: (/** @type {unknown} */ _, /** @type {string} */ sub) => ({
    accountId: sub,
    claims: () => ({ sub, preferred_username: `${sub}.name`, groups: sub === "stranger" ? ["guests"] : ["shop-team"] }),
  }),
});

provider.use(async (/** @type {{body?: {id_token?: string}}} */ context, /** @type {() => Promise<void>} */ next) => {
  await next();
  const [header, payload] = context.body?.id_token?.split(".") ?? [];
  if (!context.body || !payload) return;
  const claims = JSON.parse(Buffer.from(payload, "base64url").toString());
  if (!FORGED[claims.sub]) return;
  const text = `${header}.${Buffer.from(JSON.stringify({ ...claims, ...FORGED[claims.sub] })).toString("base64url")}`;
  context.body.id_token = `${text}.${sign("sha256", Buffer.from(text), privateKey).toString("base64url")}`;
});

const answer = provider.callback();
createServer(async (request, response) => {
  if (!request.url?.startsWith("/interaction/")) return answer(request, response);
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId: params.login_hint, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId: params.login_hint }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}).listen(Number(port), "127.0.0.1");
