//! Signers and key generation of the Zcash Foundation's FROST crates, driven by JSON lines.
//!
//! Each line on the input gets one line in answer. Scalars, points and identifiers are in the
//! encodings of RFC 9591, as hexadecimal text. tests/support/signing/rust.py builds and runs this.

use std::collections::BTreeMap;
use std::io::stdin;

use cpu_time::ProcessTime;
use frost_core::keys::{
    KeyPackage, PublicKeyPackage, SigningShare, VerifiableSecretSharingCommitment, VerifyingShare,
    dkg,
};
use frost_core::round1::{self, NonceCommitment, SigningCommitments, SigningNonces};
use frost_core::round2::{self, SignatureShare};
use frost_core::{
    CheaterDetection, Ciphersuite, Error, Identifier, Signature, SigningPackage, VerifyingKey,
};
use frost_secp256k1::Secp256K1Sha256;
use frost_secp256k1_tr::Secp256K1Sha256TR;
use rand_core::OsRng;
use serde_json::{Map, Value, json};

type ById<C, T> = BTreeMap<Identifier<C>, T>;
type Outcome<C, T = Value> = Result<T, Error<C>>;

fn bytes(text: &Value) -> Vec<u8> {
    hex::decode(text.as_str().unwrap()).unwrap()
}

fn name<C: Ciphersuite>(identifier: &Identifier<C>) -> String {
    hex::encode(identifier.serialize())
}

fn number(value: &Value) -> u16 {
    value.as_u64().unwrap() as u16
}

fn read_map<C: Ciphersuite, T>(
    object: &Value,
    read: impl Fn(&Value) -> Outcome<C, T>,
) -> Outcome<C, ById<C, T>> {
    let entry = |(key, value): (&String, &Value)| {
        Ok((Identifier::deserialize(&hex::decode(key).unwrap())?, read(value)?))
    };
    object.as_object().unwrap().iter().map(entry).collect()
}

fn write_map<C: Ciphersuite, T>(map: &ById<C, T>, write: impl Fn(&T) -> Outcome<C>) -> Outcome<C> {
    let entries = map.iter().map(|(key, value)| Ok((name(key), write(value)?)));
    Ok(Value::Object(entries.collect::<Outcome<C, Map<_, _>>>()?))
}

fn read_package<C: Ciphersuite>(order: &Value) -> Outcome<C, SigningPackage<C>> {
    let commitments = read_map(&order["commitments"], |pair| {
        let hiding = NonceCommitment::deserialize(&bytes(&pair[0]))?;
        let binding = NonceCommitment::deserialize(&bytes(&pair[1]))?;
        Ok(SigningCommitments::new(hiding, binding))
    })?;
    Ok(SigningPackage::new(commitments, &bytes(&order["message"])))
}

fn read_shares<C: Ciphersuite>(order: &Value) -> Outcome<C, ById<C, SignatureShare<C>>> {
    read_map(&order["shares"], |share| SignatureShare::deserialize(&bytes(share)))
}

fn read_dkg_packages<C: Ciphersuite>(
    order: &Value,
) -> Outcome<C, ById<C, dkg::round1::Package<C>>> {
    read_map(&order["packages"], |package| {
        let points = package["commitment"].as_array().unwrap().iter().map(bytes);
        let commitment = VerifiableSecretSharingCommitment::deserialize(points)?;
        let proof = Signature::deserialize(&bytes(&package["proof"]))?;
        Ok(dkg::round1::Package::new(commitment, proof))
    })
}

/// The members of one group that this process plays.
struct Members<C: Ciphersuite> {
    group: Option<PublicKeyPackage<C>>,
    keys: ById<C, KeyPackage<C>>,
    nonces: ById<C, SigningNonces<C>>,
    after_part1: ById<C, dkg::round1::SecretPackage<C>>,
    after_part2: ById<C, dkg::round2::SecretPackage<C>>,
}

impl<C: Ciphersuite> Members<C> {
    fn new() -> Self {
        Self {
            group: None,
            keys: ById::new(),
            nonces: ById::new(),
            after_part1: ById::new(),
            after_part2: ById::new(),
        }
    }

    fn obey(&mut self, order: &Value) -> Outcome<C> {
        let member = || Identifier::deserialize(&bytes(&order["member"]));
        match order["command"].as_str().unwrap() {
            "load" => self.load(order),
            "commit" => self.commit(member()?),
            "sign" => self.sign(member()?, order),
            "aggregate" => self.aggregate(order),
            "part1" => self.part1(member()?, order),
            "part2" => self.part2(member()?, order),
            "part3" => self.part3(member()?, order),
            other => panic!("unknown command {other}"),
        }
    }

    fn load(&mut self, order: &Value) -> Outcome<C> {
        let key = VerifyingKey::deserialize(&bytes(&order["key"]))?;
        let public = read_map(&order["verifying"], |y| VerifyingShare::deserialize(&bytes(y)))?;
        let secrets = read_map(&order["secrets"], |s| SigningShare::deserialize(&bytes(s)))?;
        let min = number(&order["min"]);
        let package = |(id, secret)| (id, KeyPackage::new(id, secret, public[&id], key, min));
        self.keys = secrets.into_iter().map(package).collect();
        self.group = Some(PublicKeyPackage::new(public, key, Some(min)));
        Ok(json!({}))
    }

    fn commit(&mut self, member: Identifier<C>) -> Outcome<C> {
        let (nonces, points) = round1::commit(self.keys[&member].signing_share(), &mut OsRng);
        self.nonces.insert(member, nonces);
        let pair = [points.hiding().serialize()?, points.binding().serialize()?];
        Ok(json!({"commitments": pair.map(hex::encode)}))
    }

    fn sign(&mut self, member: Identifier<C>, order: &Value) -> Outcome<C> {
        let nonces = self.nonces.remove(&member).unwrap();
        let share = round2::sign(&read_package(order)?, &nonces, &self.keys[&member])?;
        Ok(json!({"share": hex::encode(share.serialize())}))
    }

    fn aggregate(&self, order: &Value) -> Outcome<C> {
        let signature = frost_core::aggregate_custom(
            &read_package(order)?,
            &read_shares(order)?,
            self.group.as_ref().unwrap(),
            CheaterDetection::AllCheaters,
        )?;
        Ok(json!({"signature": hex::encode(signature.serialize()?)}))
    }

    fn part1(&mut self, member: Identifier<C>, order: &Value) -> Outcome<C> {
        let (max, min) = (number(&order["max"]), number(&order["min"]));
        let (secret, package) = dkg::part1(member, max, min, OsRng)?;
        self.after_part1.insert(member, secret);
        let points: Vec<_> = package.commitment().serialize()?.iter().map(hex::encode).collect();
        let proof = hex::encode(package.proof_of_knowledge().serialize()?);
        Ok(json!({"commitment": points, "proof": proof}))
    }

    fn part2(&mut self, member: Identifier<C>, order: &Value) -> Outcome<C> {
        let secret = self.after_part1.remove(&member).unwrap();
        let (secret, shares) = dkg::part2(secret, &read_dkg_packages(order)?)?;
        self.after_part2.insert(member, secret);
        let shares = write_map(&shares, |s| Ok(hex::encode(s.signing_share().serialize()).into()))?;
        Ok(json!({"shares": shares}))
    }

    fn part3(&mut self, member: Identifier<C>, order: &Value) -> Outcome<C> {
        let shares = read_map(&order["shares"], |share| {
            Ok(dkg::round2::Package::new(SigningShare::deserialize(&bytes(share))?))
        })?;
        let packages = read_dkg_packages(order)?;
        let (key, group) = dkg::part3(&self.after_part2[&member], &packages, &shares)?;
        let public =
            write_map(group.verifying_shares(), |y| Ok(hex::encode(y.serialize()?).into()))?;
        let answer =
            json!({"key": hex::encode(group.verifying_key().serialize()?), "verifying": public});
        self.keys.insert(member, key);
        self.group = Some(group);
        Ok(answer)
    }
}

impl Members<Secp256K1Sha256TR> {
    /// Sign and aggregate under the Taproot tweak of the order's Merkle root, if it has one.
    fn obey_with_tweak(&mut self, order: &Value) -> Outcome<Secp256K1Sha256TR> {
        if order["root"].is_null() {
            return self.obey(order);
        }
        let (package, root) = (read_package(order)?, bytes(&order["root"]));
        if order["command"] == "sign" {
            let member = Identifier::deserialize(&bytes(&order["member"]))?;
            let (nonces, key) = (self.nonces.remove(&member).unwrap(), &self.keys[&member]);
            let share =
                frost_secp256k1_tr::round2::sign_with_tweak(&package, &nonces, key, Some(&root))?;
            return Ok(json!({"share": hex::encode(share.serialize())}));
        }
        let (shares, group) = (read_shares(order)?, self.group.as_ref().unwrap());
        let signature =
            frost_secp256k1_tr::aggregate_with_tweak(&package, &shares, group, Some(&root))?;
        Ok(json!({"signature": hex::encode(signature.serialize()?)}))
    }
}

fn or_blame<C: Ciphersuite>(outcome: Outcome<C>) -> Value {
    outcome.unwrap_or_else(|error| {
        let culprits: Vec<_> = error.culprits().iter().map(name).collect();
        json!({"refused": error.to_string(), "culprits": culprits})
    })
}

fn main() {
    let mut plain = Members::<Secp256K1Sha256>::new();
    let mut taproot = Members::<Secp256K1Sha256TR>::new();
    for line in stdin().lines() {
        let order: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let start = ProcessTime::now();
        let mut answer = match order["suite"].as_str().unwrap() {
            Secp256K1Sha256::ID => or_blame(plain.obey(&order)),
            Secp256K1Sha256TR::ID => or_blame(taproot.obey_with_tweak(&order)),
            other => panic!("unknown suite {other}"),
        };
        answer["cpu"] = start.elapsed().as_secs_f64().into();
        println!("{answer}");
    }
}
