// Print the CPU seconds that @noble/curves needs for one signing, the least of several runs.
// usage: node _frost_noble_bench.mjs FOLDER THRESHOLD MEMBERS
const { schnorr_FROST: frost } = await import(`${process.argv[2]}/node_modules/@noble/curves/secp256k1.js`);
const [min, max] = process.argv.slice(3).map(Number);
const { public: group, secretShares } = frost.trustedDealer({ min, max });
const signers = Object.keys(secretShares).slice(0, min);
const message = new Uint8Array(32).fill(7);

let least = Infinity;
for (let run = 0; run < 5; run++) {
  const start = process.cpuUsage();
  const pairs = signers.map((id) => frost.commit(secretShares[id]));
  const commitments = pairs.map((pair) => pair.commitments);
  const shares = signers.map((id, index) => [
    id, frost.signShare(secretShares[id], group, pairs[index].nonces, commitments, message),
  ]);
  frost.aggregate(group, commitments, message, Object.fromEntries(shares));
  const { user, system } = process.cpuUsage(start);
  least = Math.min(least, (user + system) / 1e6);
}
console.log(least);
