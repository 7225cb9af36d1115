use super::*;

const CONFIG: &str = "[default]
region = eu-west-1

[profile lab]
services = lab
endpoint_url = http://localhost:1
s3 =
  addressing_style = path
region = lab-1

[services lab]
s3 =
  endpoint_url = http://localhost:9000

[profile sso]
sso_session = team
";
const CREDENTIALS: &str = "[default]
aws_access_key_id = default-id
aws_secret_access_key = default-secret
aws_session_token = token==

[lab]
aws_access_key_id = lab-id
aws_secret_access_key = lab/secret#1

[half]
aws_access_key_id = id
";
const LAB: &str = "lab-id lab-1 http://localhost:9000 lab/secret#1 path";

/// Returns the saved values, ordered by their variables, for a home directory with `files`. If there is
/// a warning, returns both as an error.
fn saved(
    source: &str,
    files: &[(&str, &str)],
    variables: &[(&str, &str)],
) -> Result<String, String> {
    let home = tempfile::tempdir().unwrap();
    runyard_harness::write_files(home.path(), files);
    let environment = |name: &str| match name {
        "HOME" => Some(home.path().display().to_string()),
        _ => variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned()),
    };

    let (sender, warnings) = std::sync::mpsc::channel();
    let notices = Notices::new(move |line| sender.send(line.to_owned()).unwrap());
    let saved = saved_variables(&source.parse().unwrap(), &environment, &notices);

    let values = saved.into_values().collect::<Vec<_>>().join(" ");
    match warnings.try_recv() {
        Ok(warning) => Err(format!("{warning} => {values}")),
        Err(_) => Ok(values),
    }
}

fn profile(config: &str, credentials: &str, variables: &[(&str, &str)]) -> Result<String, String> {
    saved("s3://b/p", &[(".aws/config", config), (".aws/credentials", credentials)], variables)
}

#[test]
fn profile_fills_in_only_what_the_environment_lacks() {
    let with = |variables: &[(&str, &str)]| profile(CONFIG, CREDENTIALS, variables).unwrap();
    assert_eq!(with(&[]), "default-id eu-west-1 default-secret token==");
    assert_eq!(with(&[("AWS_PROFILE", "lab")]), LAB);

    let key = ("AWS_ACCESS_KEY_ID", "id");
    assert_eq!(with(&[key]), "");
    assert_eq!(with(&[key, ("AWS_PROFILE", "lab")]), "lab-1 http://localhost:9000 path");
    assert_eq!(with(&[key, ("AWS_PROFILE", "sso")]), "");
    assert_eq!(saved("s3://b/p", &[], &[]).unwrap(), "");
}

#[test]
fn profile_is_read_however_it_was_saved() {
    let changes: [fn(&str) -> String; 6] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")),
        |text| text.replace('\n', " # why\n; more\n"),
        |text| text.replace(" = ", "="),
        |text| text.replace('\n', "\n\t"),
        |text| text.replace("aws_access_key_id", "AWS_ACCESS_KEY_ID").replace('[', "[ "),
        |text| text.replace("lab-id", "\"lab-id\"").replace("profile lab", "profile 'lab'"),
    ];
    for change in changes {
        let (config, credentials) = (change(CONFIG), change(CREDENTIALS));
        let values = profile(&config, &credentials, &[("AWS_PROFILE", "lab")]);
        assert_eq!(values.unwrap(), LAB, "{config}");
    }
}

#[test]
fn unusable_profile_gives_a_warning_and_no_keys() {
    for (name, credentials, words) in [
        ("sso", CREDENTIALS, "uses `sso_session`"),
        ("typo", CREDENTIALS, "`typo` does not exist"),
        ("half", CREDENTIALS, "only half of an access key"),
        ("lab", "[lab]\nhunter2\n", "line 2 of"),
        ("lab", "[\0l\0a\0b\0]\0", "not UTF-8"),
    ] {
        let error = profile(CONFIG, credentials, &[("AWS_PROFILE", name)]).unwrap_err();
        assert!(error.contains(words) && !error.contains("hunter2"), "{error}");
        assert!(error.ends_with("=> "), "{error}");
    }

    let config = "[default]\nrole_arn = r\nendpoint_url = http://localhost:9000\n";
    let warning = profile(config, CREDENTIALS, &[]).unwrap_err();
    assert!(warning.ends_with("=> http://localhost:9000"), "{warning}");
}

#[test]
fn default_profile_of_another_server_is_not_used() {
    let config = "[default]\nendpoint_url = http://localhost:9000/\n";
    let with = |endpoint| profile(config, CREDENTIALS, &[("AWS_ENDPOINT_URL", endpoint)]).unwrap();
    assert_eq!(with("http://localhost:9001"), "");
    assert!(with("http://localhost:9000").contains("default-secret"));
}

#[test]
fn hub_token_is_found_where_the_hub_saves_it_and_only_for_the_hub() {
    let files = [(".cache/huggingface/token", "usual\n"), ("hf/token", "moved"), ("t", "named")];
    let token = |variables: &[(&str, &str)]| saved("hf://o/n", &files, variables).unwrap();
    assert_eq!(token(&[("AWS_PROFILE", "typo")]), "usual");
    assert_eq!(token(&[("HF_HOME", "~/hf")]), "moved");
    assert_eq!(token(&[("HF_HOME", "~/hf"), ("HF_TOKEN_PATH", "~/t")]), "named");
    assert_eq!(token(&[("HF_HOME", "~/missing")]), "");
    assert_eq!(token(&[("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1")]), "");
    assert_eq!(saved("https://huggingface.co/f", &files, &[]).unwrap(), "");
}
